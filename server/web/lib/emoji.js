// Maps message tags to emoji. Covers the most common short codes of GitHub and ntfy.

/** Comma-separated entries, each an emoji followed by its short codes. */
const TABLE = `
👍 +1 thumbsup, 👎 -1 thumbsdown, 💯 100, 👌 ok_hand, 👏 clap, 🙏 pray, 💪 muscle, 👋 wave, 🙌 raised_hands, 👀 eyes, 🧠 brain,
👉 point_right, 👈 point_left, 👇 point_down, 👆 point_up_2, ✋ hand raised_hand, 🤝 handshake, 🤞 crossed_fingers,
😀 grinning, 😃 smiley, 😄 smile, 😁 grin, 😅 sweat_smile, 😂 joy, 🤣 rofl, 🙂 slightly_smiling_face, 😉 wink, 😊 blush, 😍 heart_eyes,
😎 sunglasses, 🤓 nerd_face, 🥳 partying_face, 🤔 thinking, 😐 neutral_face, 😬 grimacing, 😴 sleeping, 😕 confused, 😟 worried,
😢 cry, 😭 sob, 😱 scream, 😡 rage, 😠 angry, 🤯 exploding_head, 🥵 hot_face, 🥶 cold_face, 🤒 face_with_thermometer, 🤖 robot, 👻 ghost,
💀 skull, ☠️ skull_and_crossbones, 💩 poop hankey, 👽 alien, 🤦 facepalm, 🤷 shrug, 👤 bust_in_silhouette, 👥 busts_in_silhouette,
👮 cop, 👷 construction_worker, 🕵️ detective, 🏃 runner running, 🚶 walking,
⚠️ warning, 🚨 rotating_light, 🚧 construction, 🛑 stop_sign, ⛔ no_entry, 🚫 no_entry_sign, ☢️ radioactive, ☣️ biohazard, 🔥 fire,
💥 boom collision, 💣 bomb, 🧯 fire_extinguisher, 🆘 sos, ❗ exclamation heavy_exclamation_mark, ❓ question, ‼️ bangbang, ⁉️ interrobang,
✅ white_check_mark, ✔️ heavy_check_mark, ☑️ ballot_box_with_check, ❌ x, ❎ negative_squared_cross_mark, ➕ heavy_plus_sign,
➖ heavy_minus_sign, ℹ️ information_source, 🆕 new, 🆗 ok, 🆓 free, 🆙 up, 🔴 red_circle, 🟠 orange_circle, 🟡 yellow_circle,
🟢 green_circle, 🔵 large_blue_circle, 🟣 purple_circle, 🟤 brown_circle, ⚫ black_circle, ⚪ white_circle, 🟥 red_square,
🟧 orange_square, 🟨 yellow_square, 🟩 green_square, 🟦 blue_square, 🔶 large_orange_diamond, 🔷 large_blue_diamond,
🎉 tada, 🎊 confetti_ball, 🎈 balloon, 🎂 birthday, 🎁 gift, 🏆 trophy, 🥇 1st_place_medal, 🥈 2nd_place_medal, 🥉 3rd_place_medal,
🏅 medal_sports, ⭐ star, 🌟 star2, ✨ sparkles, ⚡ zap, ❤️ heart, 💔 broken_heart, 💚 green_heart, 💙 blue_heart, 🍀 four_leaf_clover,
🚀 rocket, 🚢 ship, ⚓ anchor, ✈️ airplane, 🚁 helicopter, 🚗 car red_car, 🚚 truck, 🚌 bus, 🚆 train2, 🚲 bike, 🚑 ambulance,
🚒 fire_engine, 🚓 police_car, 🚦 vertical_traffic_light, ⛽ fuelpump, 🅿️ parking, 🏁 checkered_flag, 🚩 triangular_flag_on_post,
💻 computer, 🖥️ desktop_computer, 🖨️ printer, ⌨️ keyboard, 🖱️ computer_mouse, 📱 iphone, ☎️ phone telephone, 📞 telephone_receiver,
📷 camera, 📸 camera_flash, 📹 video_camera, 🎥 movie_camera, 📺 tv, 📻 radio, 🎧 headphones, 🎵 musical_note, 🎮 video_game, 🎬 clapper,
💾 floppy_disk, 📀 dvd, 🗄️ file_cabinet, 🗃️ card_file_box, 🔌 electric_plug, 🔋 battery, 🪫 low_battery, 💡 bulb,
🔦 flashlight, 📡 satellite, 🛰️ artificial_satellite, 📶 signal_strength, 🌐 globe_with_meridians, 🔗 link, 🔒 lock, 🔓 unlock, 🔐 closed_lock_with_key, 🔑 key,
🛡️ shield, 🔧 wrench, 🔨 hammer, 🛠️ hammer_and_wrench, ⚙️ gear, 🔩 nut_and_bolt, 🧰 toolbox, 🧪 test_tube, 🔬 microscope, 🧹 broom, 🗑️ wastebasket,
🐛 bug, 🐞 lady_beetle beetle, 🐍 snake, 🦀 crab, 🐧 penguin, 🐳 whale, 🐘 elephant, 🐢 turtle, 🐌 snail, 🐱 cat, 🐶 dog, 🐦 bird,
📦 package, 📫 mailbox, 📧 email e-mail, ✉️ envelope, 📨 incoming_envelope, 📥 inbox_tray, 📤 outbox_tray, 📣 mega, 📢 loudspeaker, 🔔 bell,
🔕 no_bell, 🔊 loud_sound, 🔇 mute, 💬 speech_balloon, 💭 thought_balloon, 📝 memo pencil, ✏️ pencil2, 📄 page_facing_up, 📋 clipboard, 📌 pushpin,
📎 paperclip, 📁 file_folder, 📂 open_file_folder, 📚 books, 📖 book open_book, 🔖 bookmark, 🏷️ label, 📰 newspaper, 📊 bar_chart,
📈 chart_with_upwards_trend, 📉 chart_with_downwards_trend, 📅 date, 📆 calendar, ⏰ alarm_clock, ⏱️ stopwatch, ⏲️ timer_clock, ⌛ hourglass,
⏳ hourglass_flowing_sand, ⌚ watch, 🔍 mag, 🔎 mag_right, 🔄 arrows_counterclockwise, 🔁 repeat, ♻️ recycle, 🔃 arrows_clockwise, ⬆️ arrow_up,
⬇️ arrow_down, ➡️ arrow_right, ⬅️ arrow_left, ↗️ arrow_upper_right, ↘️ arrow_lower_right, ▶️ arrow_forward, ⏸️ pause_button, ⏹️ stop_button,
⏩ fast_forward, ⏪ rewind, 💰 moneybag, 💵 dollar, 💶 euro, 💳 credit_card, 🧾 receipt, 🛒 shopping_cart, 💎 gem, 🎯 dart, 🎲 game_die,
🏠 house, 🏡 house_with_garden, 🏢 office, 🏭 factory, 🏥 hospital, 🚪 door, 🛏️ bed, 🚿 shower, 🛁 bathtub, 🚽 toilet, 🪟 window,
☀️ sunny, ⛅ partly_sunny, ☁️ cloud, 🌧️ cloud_with_rain, 🌩️ cloud_with_lightning, ❄️ snowflake, ☔ umbrella, 💧 droplet, 🌊 ocean, 💨 dash, 🌪️ tornado,
🌡️ thermometer, 🌙 crescent_moon, 🌈 rainbow, 🌍 earth_africa, 🌎 earth_americas, 🌏 earth_asia, 🌱 seedling, 🌲 evergreen_tree, 🌵 cactus,
☕ coffee, 🍺 beer, 🍻 beers, 🍷 wine_glass, 🍕 pizza, 🍔 hamburger, 🍎 apple, 🍌 banana, 🍪 cookie, 🍰 cake, 🍴 fork_and_knife, 💊 pill, 💉 syringe`;

const EMOJI_BY_CODE = new Map(
  TABLE.trim()
    .split(/,\s/)
    .flatMap((entry) => {
      const [emoji, ...codes] = entry.split(" ");
      return codes.map((code) => [code, emoji]);
    }),
);

/**
 * Splits the `tags` header into emoji, each followed by a space, and the remaining tags.
 * @param {string} [header]
 */
export function parseTags(header = "") {
  const tags = header
    .split(",")
    .map((tag) => tag.trim())
    .filter(Boolean);
  const codes = tags.filter((tag) => EMOJI_BY_CODE.has(tag));
  return {
    emoji: codes.map((code) => `${EMOJI_BY_CODE.get(code)} `).join(""),
    tags: tags.filter((tag) => !EMOJI_BY_CODE.has(tag)),
  };
}
