//! Tests of name normalization: examples, invalid requests, and idempotence.

use super::*;
use hubbub_shared::protocol::limits::Limits;
use proptest::prelude::*;

#[rustfmt::skip] // avoid one entry per line
const PEOPLE: &[(&str, &str)] = &[
    ("  John \t  Smith ", "John Smith"), ("Ｊｏｈｎ　Ｓｍｉｔｈ", "John Smith"),
    ("Zoe\u{308} Kravitz", "Zoë Kravitz"), ("Jo\u{200b}hn Sm\u{ad}ith", "John Smith"),
    ("Sinéad O\u{2019}Connor", "Sinéad O'Connor"), ("Jean\u{2011}Luc Godard", "Jean-Luc Godard"),
    ("\"John Smith\"", "John Smith"), ("Edward “Duke” Ellington", "Edward \"Duke\" Ellington"),
    ("John Smith.", "John Smith"), ("JOHN SMITH", "John Smith"), ("john smith", "John Smith"),
    ("John smith", "John Smith"), ("John SMITH", "John Smith"), ("Ronald McDonald", "Ronald McDonald"),
    ("RONALD MCDONALD", "Ronald McDonald"), ("shaquille o'neal", "Shaquille O'Neal"),
    ("D'ANGELO RUSSELL", "D'Angelo Russell"), ("vincent van gogh", "Vincent van Gogh"),
    ("JAN VAN DER BERG", "Jan van der Berg"), ("VAN MORRISON", "Van Morrison"), ("al pacino", "Al Pacino"),
    ("charles le brun", "Charles Le Brun"), ("ludwig VAN beethoven", "Ludwig van Beethoven"),
    ("OTTO VON BISMARCK", "Otto von Bismarck"), ("osama bin laden", "Osama bin Laden"),
    ("JOSÉ ORTEGA Y GASSET", "José Ortega y Gasset"), ("Neil deGrasse Tyson", "Neil deGrasse Tyson"),
    ("Kim Jong-un", "Kim Jong-un"), ("jean-luc picard", "Jean-Luc Picard"), ("JÜRGEN GROẞ", "Jürgen Groß"),
    ("İSMET İNÖNÜ", "İsmet İnönü"), ("ΑΛΈΞΗΣ ΤΣΊΠΡΑΣ", "Αλέξης Τσίπρας"),
    ("ФЁДОР ДОСТОЕВСКИЙ", "Фёдор Достоевский"), ("михаил салтыков-щедрин", "Михаил Салтыков-Щедрин"),
    ("Mr John Smith", "John Smith"), ("MRS. JANE DOE", "Jane Doe"), ("Ms. Smith", "Smith"),
    ("Mr. & Mrs. Smith", "Smith"), ("Mr.John Smith", "John Smith"),
    ("Prof. Dr.-Ing. Hans Müller", "Hans Müller"), ("Prof.Dr.Hans Müller", "Hans Müller"),
    ("Herr Dr. med. Hans Müller", "Hans Müller"),
    ("Univ.-Prof. Dipl.-Ing. Dr. techn. Eva Huber", "Eva Huber"),
    ("Dr. rer. nat. Dr. h.c. mult. Angela Merkel", "Angela Merkel"),
    ("Dr. H. C. Andersen", "H. C. Andersen"), ("Amartya Sen", "Amartya Sen"),
    ("Mag. Eva Huber", "Eva Huber"), ("Ing. Jan Novák", "Jan Novák"),
    ("Frau Erika Mustermann", "Erika Mustermann"), ("M. R. James", "M. R. James"), ("Mme Curie", "Curie"),
    ("Sr. Pablo García", "Pablo García"), ("Don Johnson", "Don Johnson"), ("Sir Elton John", "Elton John"),
    ("Lord Byron", "Byron"), ("Rev. Jesse Jackson", "Jesse Jackson"),
    ("The Rt. Hon. Tony Blair", "Tony Blair"), ("Sig. Mario Rossi", "Mario Rossi"),
    ("Dott.ssa Maria Bianchi", "Maria Bianchi"), ("MUDr. Jana Nováková, CSc.", "Jana Nováková"),
    ("Г-н Иван Петров", "Иван Петров"), ("Dr.", "Dr"), ("John Smith, Ph.D.", "John Smith"),
    ("John Smith Ph. D.", "John Smith"), ("John Smith, M.D., MBA", "John Smith"),
    ("Jane Doe, Esq.", "Jane Doe"), ("Jane Doe OBE", "Jane Doe"),
    ("Hans Müller (CEO)", "Hans Müller (CEO)"), ("Yo-Yo Ma", "Yo-Yo Ma"),
    ("John Smith, Jr.", "John Smith Jr"), ("john smith junior", "John Smith Jr"),
    ("john smith iii", "John Smith III"), ("Dr. Martin Luther King, Jr., Ph.D.", "Martin Luther King Jr"),
    ("King, Martin Luther, Jr.", "Martin Luther King Jr"), ("Smith Jr., John", "John Smith Jr"),
    ("Smith, John", "John Smith"), ("van der Berg, Jan", "Jan van der Berg"),
    ("Beethoven, Ludwig van", "Ludwig van Beethoven"), ("Smith, Dr. John", "John Smith"),
    ("Smith, M.D.", "M. D. Smith"), ("Byatt, A.S.", "A. S. Byatt"),
    ("Müller, Hans, Prof. Dr.", "Hans Müller"), ("j.r.r. tolkien", "J. R. R. Tolkien"),
    ("J.R.R.Tolkien", "J. R. R. Tolkien"), ("Tolkien, J R R", "J. R. R. Tolkien"),
    ("John F Kennedy", "John F. Kennedy"), ("J.-P. Sartre", "J.-P. Sartre"), ("Malcolm X", "Malcolm X"),
    ("а. с. пушкин", "А. С. Пушкин"), ("毛泽东", "毛泽东"), ("محمد بن سلمان", "محمد بن سلمان"),
    ("ნინო ბურჯანაძე", "ნინო ბურჯანაძე"), ("John and Jane Smith", "John and Jane Smith"),
    ("Hans und Eva Müller", "Hans und Eva Müller"), ("Dipl.-Ing. (FH) Hans Müller", "Hans Müller"),
    ("nguyen co", "Nguyen Co"), ("Ma, Jack", "Jack Ma"),
];

#[rustfmt::skip] // avoid one entry per line
const ORGANIZATIONS: &[(&str, &str)] = &[
    ("Acme, Inc.", "Acme Inc."), ("ACME INC", "Acme Inc."), ("Acme Corporation", "Acme Corp."),
    ("Ford Motor Company", "Ford Motor Co."), ("Coca-Cola Company, The", "The Coca-Cola Co."),
    ("tiffany & co", "Tiffany & Co."), ("Acme L.L.C.", "Acme LLC"),
    ("Dewey, Cheatham & Howe, L.L.P.", "Dewey, Cheatham & Howe LLP"),
    ("ROLLS-ROYCE LIMITED", "Rolls-Royce Ltd"), ("Barclays P.L.C.", "Barclays PLC"),
    ("bhp pty. ltd.", "BHP Pty Ltd"), ("Grab Pte. Ltd.", "Grab Pte Ltd"),
    ("Samsung Electronics Co., Ltd.", "Samsung Electronics Co., Ltd."), ("siemens ag", "Siemens AG"),
    ("BMW AG", "BMW AG"), ("SAP SE", "SAP SE"), ("IBM CORP", "IBM Corp."), ("ibm", "IBM"), ("KPMG", "KPMG"),
    ("Müller G.m.b.H.", "Müller GmbH"), ("müller gesellschaft mit beschränkter haftung", "Müller GmbH"),
    ("Müller GmbH und Co. KG", "Müller GmbH & Co. KG"), ("MÜLLER GMBH&CO.KG", "Müller GmbH & Co. KG"),
    ("NESTLÉ S.A.", "Nestlé S.A."), ("Danone SA", "Danone S.A."),
    ("Boulangerie Dupont S.A.R.L.", "Boulangerie Dupont SARL"), ("Rossi SRL", "Rossi S.r.l."),
    ("Cemex SA de CV", "Cemex S.A. de C.V."), ("PADARIA DO JOÃO LTDA.", "Padaria do João Ltda"),
    ("Philips NV", "Philips N.V."), ("nokia oyj", "Nokia Oyj"), ("Volvo AB", "Volvo AB"),
    ("EQUINOR ASA", "Equinor ASA"), ("Maersk A/S", "Maersk A/S"), ("Prezi KFT.", "Prezi Kft."),
    ("Allegro sp. z o. o.", "Allegro Sp. z o.o."), ("Deutsche Bank", "Deutsche Bank"),
    ("bank of america", "Bank of America"), ("UNIVERSITÄT FÜR MUSIK", "Universität für Musik"),
    ("Johnson & Johnson", "Johnson & Johnson"), ("mcdonald's corp", "McDonald's Corp."),
    ("eBay Inc", "eBay Inc."), ("amazon.com, inc.", "Amazon.com Inc."), ("3m company", "3M Co."),
    ("u.s. steel corp", "U.S. Steel Corp."), ("Dr. Oetker KG", "Dr. Oetker KG"),
    ("Lord & Taylor", "Lord & Taylor"), ("Prof. Otto Beisheim Stiftung", "Prof. Otto Beisheim Stiftung"),
    ("SIR JOHN CASS FOUNDATION", "Sir John Cass Foundation"),
    ("University of California, Berkeley", "University of California, Berkeley"), ("C&A", "C&A"),
    ("p&o", "P&O"), ("L.L.BEAN INC", "L.L.Bean Inc."), ("PETROBRAS S/A", "Petrobras S.A."),
];

#[test]
fn normalizes_example_names() {
    let people = PEOPLE.iter().map(|case| (case, EntityKind::Person));
    let organizations = ORGANIZATIONS
        .iter()
        .map(|case| (case, EntityKind::Organization));
    let cases = people
        .chain(organizations)
        .map(|((input, expected), kind)| {
            let actual = canonicalize(input, None);
            (actual != Some(((*expected).to_owned(), kind)))
                .then(|| format!("{input:?} became {actual:?}"))
        });
    let failures: Vec<String> = cases.flatten().collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn explicit_kind_overrides_detection() {
    let name = |name, kind| canonicalize(name, Some(kind)).map(|(name, _)| name);
    assert_eq!(
        name("MELISSA BANK", EntityKind::Person).as_deref(),
        Some("Melissa Bank")
    );
    assert_eq!(
        name("Marks, Spencer", EntityKind::Organization).as_deref(),
        Some("Marks, Spencer")
    );
    assert_eq!(
        name("Smith Co", EntityKind::Organization).as_deref(),
        Some("Smith Co.")
    );
    assert_eq!(
        name("mr. smith", EntityKind::Organization).as_deref(),
        Some("Mr. Smith")
    );
}

fn call(payload: Payload<'_>) -> Result<String, Code> {
    handle(&Task::new(payload, &Limits::default())).map_err(|error| error.code)
}

#[test]
fn response_shape_matches_request_shape() {
    for (request, response) in [
        (Payload::Text("  dr. JANE   o’neill "), r#""Jane O'Neill""#),
        (Payload::Json(r#""SMITH, John""#), r#""John Smith""#),
        (
            Payload::Json(r#""\u0022Acme\u0022, inc""#),
            r#""Acme Inc.""#,
        ),
        (
            Payload::Json(r#"{"name":"mr. john smith"}"#),
            r#"{"name":"mr. john smith","normalized":"John Smith","kind":"person"}"#,
        ),
        (
            Payload::Text(r#"{"name":"mr. john smith"}"#),
            r#"{"name":"mr. john smith","normalized":"John Smith","kind":"person"}"#,
        ),
        (
            Payload::Json(r#"{"kind":null,"name":"ACME gmbh","more":1}"#),
            r#"{"name":"ACME gmbh","normalized":"Acme GmbH","kind":"organisation"}"#,
        ),
        (
            Payload::Json(r#"{"name":"FORD","kind":"organisation"}"#),
            r#"{"name":"FORD","normalized":"Ford","kind":"organisation"}"#,
        ),
    ] {
        assert_eq!(call(request).as_deref(), Ok(response), "{request:?}");
    }
}

#[test]
fn invalid_requests_are_rejected() {
    for raw in [
        "7",
        "null",
        "[\"a\"]",
        "{}",
        r#"{"name":7}"#,
        r#"{"name":"a","name":"b"}"#,
        "true",
    ] {
        assert_eq!(call(Payload::Json(raw)), Err(Code::BadArgument), "{raw}");
    }
    for raw in [r#"{"name":"a","kind":"robot"}"#, r#"{"name":"a","kind":1}"#] {
        assert_eq!(call(Payload::Json(raw)), Err(Code::BadArgument), "{raw}");
    }
    for blank in ["", "  ", "\u{200b}\u{ad}", " , ;", "\0"] {
        assert_eq!(
            call(Payload::Text(blank)),
            Err(Code::BadArgument),
            "{blank:?}"
        );
    }
    assert!(call(Payload::Text(&"ä".repeat(MAX_NAME_CHARS))).is_ok());
    assert_eq!(
        call(Payload::Text(&"ä".repeat(MAX_NAME_CHARS + 1))),
        Err(Code::TooLarge)
    );
    // NFKC expands this character to eighteen characters.
    assert_eq!(
        call(Payload::Text(&"\u{fdfa}".repeat(900))),
        Err(Code::TooLarge)
    );
}

fn assert_idempotent(name: &str, kind: Option<EntityKind>) -> Result<(), TestCaseError> {
    if let Some(normalized) = canonicalize(name, kind) {
        prop_assert!(!normalized.0.is_empty());
        prop_assert_eq!(
            canonicalize(&normalized.0, kind),
            Some(normalized.clone()),
            "{:?} became {:?}",
            name,
            normalized
        );
    }
    Ok(())
}

/// Fragments that trigger the normalization rules.
#[rustfmt::skip] // avoid one entry per line
const FRAGMENTS: &[&str] = &[
    "Dr.", "dr", "Mr.", "M.", "Sr.", "jr", "III", "Ph.D.", "ma", "MD", "h.c.", "med.", "von", "DE", "d'",
    "O'", "Mc", "y", "'t", "&", "C&A", "(UK)", "AB", "SA", "the", "L.L.BEAN", "University", "and", "Co.",
    "KG", "GmbH", "S.A.", "Ltd", "ООО", "株式会社", ",", "-", ".", "\"", "(", ")", "İ", "ı", "ß", "ẞ", "ŉ", "ǆ",
    "ﷺ", "1st",
];

fn arbitrary_name() -> impl Strategy<Value = String> {
    let input_from = |cases: &'static [(&str, &str)]| {
        prop::sample::select(cases).prop_map(|(input, _)| input.to_owned())
    };
    let fragment = prop_oneof![
        input_from(PEOPLE),
        input_from(ORGANIZATIONS),
        prop::sample::select(FRAGMENTS).prop_map(str::to_owned),
        "[a-zA-Z]{1,3}\\.?",
        "\\PC{1,4}",
    ];
    let fragments = prop::collection::vec(
        (
            fragment,
            prop::sample::select(&["", " ", ", ", "-", "."][..]),
        ),
        1..8,
    );
    let joined = fragments.prop_map(|fragments| {
        fragments
            .into_iter()
            .flat_map(|(fragment, separator)| [fragment, separator.to_owned()])
            .collect::<String>()
    });
    let separator = prop::sample::select(&["", " ", ", "][..]);
    let maximum_length =
        (prop::sample::select(FRAGMENTS), separator).prop_map(|(fragment, separator)| {
            format!("{fragment}{separator}")
                .chars()
                .cycle()
                .take(MAX_NAME_CHARS)
                .collect::<String>()
        });
    prop_oneof![4 => any::<String>(), 8 => joined, 1 => maximum_length]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn normalization_is_idempotent(
        name in arbitrary_name(),
        kind in prop_oneof![Just(None), Just(Some(EntityKind::Person)), Just(Some(EntityKind::Organization))],
    ) {
        assert_idempotent(&name, kind)?;
    }
}
