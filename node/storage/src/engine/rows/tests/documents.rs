//! Generated values: orders of a shop as JSON of about 1 KB, and bytes that do not compress.

/// A random generator (SplitMix64).
pub(super) struct Documents(pub(super) u64);

impl Documents {
    pub(super) fn order(&mut self) -> Vec<u8> {
        let customer = format!(
            r#""customer":{{"id":"{}","name":"{}","email":"{}@{}.example","phone":"+49{}"}}"#,
            self.uuid(),
            self.words(2),
            self.words(1),
            self.words(1),
            self.below(1 << 33)
        );
        let status = self.pick(&["paid", "shipped", "open"]);
        let state = format!(
            r#""status":"{status}","created_at":"{}","updated_at":"{}""#,
            self.time(),
            self.time()
        );
        let address = format!(
            r#""shipping_address":{{"street":"{} {}","city":"{}","postal_code":"{:05}","country":"DE"}}"#,
            self.words(1),
            self.below(200),
            self.words(1),
            self.below(99_999)
        );

        let items = (0..2 + self.below(6)).map(|_| self.item()).collect::<Vec<_>>().join(",");
        let id = self.uuid();
        let total = self.below(99_999);
        let note_count = self.below(20);
        let payment = format!(
            r#""payment":{{"method":"card","transaction":"{id}","currency":"EUR","total":{total}}}"#
        );
        let note = self.words(note_count);
        format!(r#"{{{customer},{state},{address},"items":[{items}],{payment},"note":"{note}"}}"#)
            .into()
    }

    pub(super) fn noise(&mut self, bytes: usize) -> Vec<u8> {
        std::iter::repeat_with(|| self.below(u64::MAX).to_be_bytes())
            .flatten()
            .take(bytes)
            .collect()
    }

    pub(super) fn uuid(&mut self) -> String {
        let a = self.below(1 << 32);
        let b = self.below(1 << 16);
        let c = self.below(1 << 12);
        let d = self.below(1 << 16);
        let e = self.below(1 << 48);
        format!("{a:08x}-{b:04x}-4{c:03x}-{d:04x}-{e:012x}")
    }

    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn item(&mut self) -> String {
        format!(
            r#"{{"sku":"SKU-{:06}","title":"{}","quantity":{},"unit_price":{}.{:02},"tax_rate":0.19}}"#,
            self.below(200_000),
            self.words(3),
            1 + self.below(4),
            self.below(300),
            self.below(100)
        )
    }

    fn time(&mut self) -> String {
        let month = self.below(12);
        let day = self.below(28);
        let hour = self.below(24);
        let minute = self.below(60);
        let second = self.below(60);
        format!("2026-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", month + 1, day + 1)
    }

    /// Returns some of 8,192 words, of which a few are frequent.
    fn words(&mut self, count: u64) -> String {
        let mut text = String::new();
        for _ in 0..count {
            let rarity = self.below(14);
            let mut word = Self(self.below(1 << rarity));
            for _ in 0..2 + word.below(3) {
                text.push(word.pick(b"bcdfghklmnprstvw").into());
                text.push(word.pick(b"aeiou").into());
            }
            text.push(' ');
        }
        text.pop();
        text
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[usize::try_from(self.below(choices.len() as u64)).unwrap()]
    }
}
