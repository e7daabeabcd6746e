//! Reads a service as systemd does (`systemd.exec`, `systemd.service`, `systemd.unit`).
//!
//! This gives the flags of an etcd that is not running. The unit and its drop-ins are joined, specifiers
//! such as `%H` are replaced, and then the variables in `ExecStart`. On the host `cp1`,
//! `Environment=ARGS=--name=%H` and `ExecStart=/usr/bin/etcd $ARGS` give `--name=cp1`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use etcd_operator_node::systemd::{DIRECTORIES, assignments, drop_ins, read_text, words};

/// What a service starts.
#[derive(Debug, Default)]
pub(crate) struct Service {
    /// Its unit file.
    pub(crate) file: String,
    /// The arguments, without the program.
    pub(crate) arguments: Vec<String>,
    pub(crate) environment: BTreeMap<String, String>,
    pub(crate) user: Option<String>,
    pub(crate) working_dir: Option<String>,
}

/// Reads the service `name`, or returns `None` if no unit file of that name can be read.
///
/// `path` turns a path on the examined machine into one that this process can open. The two differ
/// if the machine's root directory is not this process's own, as in a container.
pub(crate) fn read(name: &str, path: &dyn Fn(&str) -> PathBuf) -> Option<Service> {
    let mut files = DIRECTORIES.iter().map(|dir| format!("{dir}/{name}.service"));
    let (file, unit) = files.find_map(|file| read_text(&path(&file)).map(|text| (file, text)))?;
    let mut texts = vec![unit];
    texts.extend(drop_ins(name, path).iter().filter_map(|file| read_text(&path(file))));
    let host = match read_text(&path("/etc/hostname")) {
        Some(text) => text.trim().to_owned(),
        None => rustix::system::uname().nodename().to_string_lossy().into_owned(),
    };
    let text = specifiers(&texts.join("\n"), name, &host);
    Some(Service { file, ..parse(&text, &|file| read_text(&path(file))) })
}

/// Replaces the specifiers that etcd's units use. `%%` is a literal percent sign.
fn specifiers(text: &str, name: &str, host: &str) -> String {
    let unit = format!("{name}.service");
    let short = host.split('.').next().unwrap_or_default();
    let all = [
        ("%p", name),
        ("%N", name),
        ("%n", &unit),
        ("%H", host),
        ("%l", short),
        ("%S", "/var/lib"),
        ("%E", "/etc"),
    ];
    let replace =
        |part: &str| all.iter().fold(part.to_owned(), |text, (from, to)| text.replace(from, to));
    Vec::from_iter(text.split("%%").map(replace)).join("%")
}

/// Applies the settings in order. An empty value resets a setting. `read` gets an environment file.
fn parse(text: &str, read: &dyn Fn(&str) -> Option<String>) -> Service {
    let mut service = Service::default();
    let mut files = Vec::new();
    let mut command = String::new();
    for (name, value) in assignments(text) {
        let non_empty = Some(value.clone()).filter(|value| !value.is_empty());
        match (name.as_str(), non_empty) {
            ("ExecStart", _) => command = value,
            ("Environment", None) => service.environment.clear(),
            ("Environment", Some(all)) => {
                for word in words(&all) {
                    if let Some((variable, value)) = word.split_once('=') {
                        service.environment.insert(variable.to_owned(), value.to_owned());
                    }
                }
            }
            ("EnvironmentFile", None) => files.clear(),
            ("EnvironmentFile", Some(file)) => files.push(file),
            ("User", user) => service.user = user,
            ("WorkingDirectory", dir) => {
                service.working_dir = dir.map(|dir| dir.trim_start_matches('-').into())
            }
            _ => {}
        }
    }
    // The files override `Environment`, wherever they are named.
    for text in files.iter().filter_map(|file| read(file.trim_start_matches('-'))) {
        for (variable, value) in assignments(&text) {
            let is_quoted = value.starts_with(['"', '\'']);
            let value = if is_quoted { words(&value).join(" ") } else { value };
            service.environment.insert(variable, value);
        }
    }
    service.arguments = etcd_arguments(&command, &service.environment);
    service
}

/// The words after etcd's program in a command, which may start with a shell or another wrapper.
fn etcd_arguments(command: &str, environment: &BTreeMap<String, String>) -> Vec<String> {
    let outer = expand(command, environment);
    let words = match outer.as_slice() {
        // As in `/bin/sh -c "GOMAXPROCS=$(nproc) /usr/bin/etcd $DAEMON_ARGS"`.
        [_shell, flag, script] if flag == "-c" => expand(script, environment),
        _ => outer,
    };
    let program = words.iter().position(|word| word.ends_with("etcd") && !word.contains('='));
    words.into_iter().skip(program.unwrap_or(0) + 1).collect()
}

/// `$NAME` alone stands for any number of words, and `${NAME}` for a part of one.
fn expand(command: &str, environment: &BTreeMap<String, String>) -> Vec<String> {
    let mut expanded = Vec::new();
    for mut word in words(command) {
        if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '('])) {
            expanded.extend(environment.get(name).map(|value| words(value)).unwrap_or_default());
            continue;
        }
        for (name, value) in environment {
            word = word.replace(&format!("${{{name}}}"), value);
        }
        expanded.push(word);
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_quotes_and_specifiers_are_read_as_systemd_reads_them() {
        let unit = "[Service]\r\nEnvironmentFile=-/etc/default/%p\r\nEnvironment=DAEMON_ARGS= \
                    \"ETCD_NAME=%H\" 'DIR=/a b'\r\nUser=etcd\r\nExecStart=/bin/false\r\nExecStart=\r\n\
                    ExecStart=-/usr/bin/etcd \\\r\n# --gone \\\r\n  --data-dir=\"${DIR}\" $DAEMON_ARGS\r\n";
        let file = "# DAEMON_ARGS=no\nDAEMON_ARGS=\"--one 1 --two=100%\"\n";
        let read = |path: &str| (path == "/etc/default/etcd").then(|| file.to_owned());
        let service = parse(&specifiers(unit, "etcd", "cp1"), &read);
        assert_eq!(service.arguments, ["--data-dir=/a b", "--one", "1", "--two=100%"]);
        assert_eq!(service.environment.get("ETCD_NAME").unwrap(), "cp1");
        assert_eq!(service.user.unwrap(), "etcd");

        let shell =
            "Environment=A=--x\nExecStart=/bin/sh -c \"GOMAXPROCS=$(nproc) /usr/bin/etcd $A\"";
        assert_eq!(parse(shell, &read).arguments, ["--x"]);
    }
}
