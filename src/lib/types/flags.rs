//! The flags of a program that is written in Go, such as etcd or the API server.

/// Reads `--name=value`, `--name value` and `--name`, also with one dash, and skips all other words.
/// Returns the names without their dashes, and the values, in the order of the command line.
pub fn parse<'a>(words: impl IntoIterator<Item = &'a str>) -> Vec<(&'a str, Option<&'a str>)> {
    let is_value = |word: &&str| !word.starts_with('-') || word.parse::<i64>().is_ok();
    let mut flags = Vec::new();
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next() {
        let flag = word.trim_start_matches('-');
        if flag == word || flag.is_empty() {
            continue;
        }
        flags.push(match flag.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (flag, words.next_if(is_value)),
        });
    }
    flags
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_value_follows_an_equals_sign_or_is_the_next_word() {
        let flags = super::parse("etcd --a=b=c -d e --f --g -1 -- other --h=".split(' '));
        let expected =
            [("a", Some("b=c")), ("d", Some("e")), ("f", None), ("g", Some("-1")), ("h", Some(""))];
        assert_eq!(flags, expected);
    }
}
