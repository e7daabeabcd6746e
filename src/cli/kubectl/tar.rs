//! A tar file of a few texts, in POSIX' format ustar.

/// What a file is padded to.
const BLOCK: usize = 512;
/// Longer names are cut.
const NAME: usize = 100;

/// A file of it.
pub(super) fn entry(name: &str, content: &[u8], seconds: u64) -> Vec<u8> {
    // The checksum counts its own field as spaces.
    let sum: u64 =
        header(name, content.len(), seconds, "        ").iter().map(|byte| u64::from(*byte)).sum();
    let mut entry = header(name, content.len(), seconds, &format!("{sum:06o}\0 "));
    entry.extend_from_slice(content);
    entry.resize(entry.len().next_multiple_of(BLOCK), 0);
    entry
}

/// What it ends with.
pub(super) fn end() -> Vec<u8> {
    vec![0; 2 * BLOCK]
}

fn header(name: &str, size: usize, seconds: u64, checksum: &str) -> Vec<u8> {
    let mut header = Vec::with_capacity(BLOCK);
    let mut field = |text: &str, width: usize| {
        let end = header.len() + width;
        header.extend(text.bytes().take(width));
        header.resize(end, 0);
    };
    field(name, NAME);
    // Mode, owner, group.
    field("0000600", 8);
    field("0000000", 8);
    field("0000000", 8);
    field(&format!("{size:011o}"), 12);
    field(&format!("{seconds:011o}"), 12);
    field(checksum, 8);
    // A plain file, which is no link.
    field("0", 1);
    field("", 100);
    field("ustar\x0000", 8);
    header.resize(BLOCK, 0);
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tar_reads_what_was_written() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x.tar");
        let long = "x".repeat(BLOCK + 1);
        let texts = [("a.txt", "one\n"), ("logs/empty.log", ""), ("logs/long.log", &long)];
        let mut bytes: Vec<u8> = texts
            .iter()
            .flat_map(|(name, text)| entry(name, text.as_bytes(), 1_767_225_600))
            .collect();
        bytes.extend(end());
        std::fs::write(&file, bytes).unwrap();
        let out = std::process::Command::new("tar")
            .arg("-xf")
            .arg(&file)
            .arg("-C")
            .arg(dir.path())
            .output()
            .unwrap();
        assert_eq!(
            (out.status.success(), String::from_utf8_lossy(&out.stderr).as_ref()),
            (true, "")
        );
        for (name, text) in texts {
            assert_eq!(std::fs::read_to_string(dir.path().join(name)).unwrap(), *text, "{name}");
        }
    }
}
