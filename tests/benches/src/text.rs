//! Generates text that resembles prose to a compressor and to a search index.

/// The number of distinct words.
const VOCABULARY: f64 = 20_000.0;

/// Returns a word of 3 to 8 letters. The frequencies of the words follow Zipf's law.
pub fn word(rng: &mut fastrand::Rng) -> String {
    let rank = VOCABULARY.powf(rng.f64()) as u64;
    let mut letters = fastrand::Rng::with_seed(rank);
    let length = letters.usize(3..=8);
    (0..length).map(|_| letters.lowercase()).collect()
}

/// Returns `length` bytes of words, which end with a period, because ntfy trims spaces.
pub fn sentence(rng: &mut fastrand::Rng, length: usize) -> String {
    let mut text = String::new();
    while text.len() < length {
        text += &word(rng);
        text.push(' ');
    }
    text.truncate(length - 1);
    text + "."
}
