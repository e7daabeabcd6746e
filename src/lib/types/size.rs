//! Sizes in messages.

/// A number of bytes, which is displayed with a binary unit and one decimal: `1.5 GiB`.
pub use bytesize::ByteSize as Bytes;

#[cfg(test)]
mod tests {
    #[test]
    fn sizes_are_rounded() {
        let texts = [1023, 1024, (2 << 30) - 9, 310 << 20].map(|it| super::Bytes(it).to_string());
        assert_eq!(texts, ["1023 B", "1.0 KiB", "2.0 GiB", "310.0 MiB"]);
    }
}
