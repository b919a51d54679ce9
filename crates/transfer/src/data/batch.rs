//! Commands that are encoded in the Redis protocol, to be sent together.

#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) bytes: Vec<u8>,
    /// The offset of each command in `bytes`.
    pub(crate) starts: Vec<usize>,
}

impl Batch {
    pub(crate) fn of(words: &[&[u8]]) -> Batch {
        let mut batch = Batch::default();
        batch.push(words);
        batch
    }

    pub(crate) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(crate) fn push(&mut self, words: &[&[u8]]) {
        self.push_words(words);
    }

    pub(crate) fn push_words(&mut self, words: &[impl AsRef<[u8]>]) {
        self.starts.push(self.bytes.len());
        self.push_header(b'*', words.len());
        for word in words {
            self.push_header(b'$', word.as_ref().len());
            self.bytes.extend_from_slice(word.as_ref());
            self.bytes.extend_from_slice(b"\r\n");
        }
    }

    pub(crate) fn append(&mut self, other: &Batch) {
        self.starts.extend(other.starts.iter().map(|start| self.bytes.len() + start));
        self.bytes.extend_from_slice(&other.bytes);
    }

    /// Appends the header of an array or a string: the type byte `kind`, `number` in decimal, and CRLF.
    fn push_header(&mut self, kind: u8, mut number: usize) {
        self.bytes.push(kind);

        // The digits are written from the last to the first, and then reversed. Zero gets one digit.
        let start = self.bytes.len();
        while number > 0 || self.bytes.len() == start {
            self.bytes.push(b'0' + (number % 10) as u8);
            number /= 10;
        }
        self.bytes[start..].reverse();
        self.bytes.extend_from_slice(b"\r\n");
    }
}
