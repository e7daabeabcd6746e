//! Searches the operator's sources for names that no public type exposes.

use super::{files_below, read, repository};

/// The code below a directory on one line, without tests and comments. Placeholders in format
/// strings are emptied, because they name Rust variables.
pub fn production_code(dir: &str) -> String {
    let mut code = String::new();
    let root = repository(dir);
    for file in files_below(&root) {
        let name = file.strip_prefix(&root).unwrap().to_str().unwrap();
        if !name.ends_with(".rs")
            || ["tests.rs", "testing.rs", "tests/"].iter().any(|test| name.contains(test))
        {
            continue;
        }
        let text = read(&file);
        let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
        code.extend(
            lines
                .filter(|line| !line.trim_start().starts_with("//"))
                .flat_map(|line| [line.trim(), " "]),
        );
    }
    let emptied = code.split('{').map(|part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        if rest.starts_with('}') { rest } else { part }
    });
    emptied.collect::<Vec<_>>().join("{")
}

/// The names that strum derives for the variants of the kebab-case enums in `code`, written as
/// string literals. A variant with fields or attributes is skipped.
pub fn kebab_case_literals(code: &str) -> String {
    let enums = code.split(r#"#[strum(serialize_all = "kebab-case")]"#).skip(1);
    let bodies = enums.filter_map(|rest| rest.split(['{', '}']).nth(1));
    let variants = bodies.flat_map(|body| body.split(',')).map(str::trim);
    variants
        .filter(|variant| !variant.is_empty() && variant.chars().all(char::is_alphanumeric))
        .map(|variant| format!(r#" "{}""#, kebab_case(variant)))
        .collect()
}

fn kebab_case(variant: &str) -> String {
    let mut name = String::new();
    for letter in variant.chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
