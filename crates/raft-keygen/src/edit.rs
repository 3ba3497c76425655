//! Changes servers in the text of a configuration, and keeps all other bytes.
//!
//! Each function returns `None` if the text is not a configuration with these servers. Keys and the
//! names of fields contain no characters that JSON escapes.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use raft_cluster::{Pid, PublicKey};
use serde_json::value::RawValue;

/// Returns the JSON of a server's field.
pub(super) fn field_of<'a>(text: &'a str, pid: Pid, name: &str) -> Option<&'a str> {
    let document = Document::parse(text)?;
    field(&document.server(pid)?.fields, name)
}

/// Gives a server's field this JSON. A new field becomes the last one.
pub(super) fn with_field(text: &str, pid: Pid, name: &str, json: &str) -> Option<String> {
    let document = Document::parse(text)?;
    let server = document.server(pid)?;
    let edited = object_with_field(server.json, name, json)?;
    Some(replaced(text, text.substr_range(server.json)?, &edited))
}

/// Gives a field of a JSON object this JSON, and keeps all other bytes. The name is
/// case-insensitive, and a new field becomes the last one. Returns `None` if `object` is not a JSON
/// object.
pub fn object_with_field(object: &str, name: &str, json: &str) -> Option<String> {
    let object = object.trim();
    let fields: Object = serde_json::from_str(object).ok()?;
    if let Some(old) = field(&fields, name) {
        return Some(replaced(object, object.substr_range(old)?, json));
    }
    if fields.is_empty() {
        return Some(format!("{{\"{name}\": {json}}}"));
    }
    let without_brace = object.strip_suffix('}')?;
    let end = without_brace.trim_end().len();
    let space = separator(without_brace.strip_prefix('{')?);
    Some(replaced(object, end..end, &format!(",{space}\"{name}\": {json}")))
}

/// Adds a server whose only field is its pid, after the others.
pub(super) fn with_server(text: &str, pid: Pid) -> Option<String> {
    let document = Document::parse(text)?;
    let end = text.substr_range(document.servers.last()?.json)?.end;
    let space = separator(document.list.strip_prefix('[')?);
    let longer = replaced(text, end..end, &format!(",{space}{{\"mypid\": {pid}}}"));
    with_true_total(&longer)
}

/// Removes a server, unless it is the only one.
pub(super) fn without_server(text: &str, pid: Pid) -> Option<String> {
    let servers = Document::parse(text)?.servers;
    let position = servers.iter().position(|server| server.pid == pid)?;
    let own = text.substr_range(servers[position].json)?;
    let with_comma = match position.checked_sub(1) {
        Some(previous) => text.substr_range(servers[previous].json)?.end..own.end,
        None => own.start..text.substr_range(servers.get(1)?.json)?.start,
    };
    with_true_total(&replaced(text, with_comma, ""))
}

/// Adds a second key for a server, after the old one.
pub(super) fn with_new_key(text: &str, pid: Pid, new: &PublicKey) -> Option<String> {
    let keys = field_of(text, pid, "public_key")?;
    let Ok(list) = serde_json::from_str::<Vec<&RawValue>>(keys) else {
        return Some(replaced(text, text.substr_range(keys)?, &format!("[{keys}, \"{new}\"]")));
    };
    let [old] = list[..] else { return None };
    let end = text.substr_range(old.get())?.end;
    Some(replaced(text, end..end, &format!(", \"{new}\"")))
}

/// Removes the first of a server's two keys.
pub(super) fn without_old_key(text: &str, pid: Pid) -> Option<String> {
    let keys = field_of(text, pid, "public_key")?;
    let list: Vec<&RawValue> = serde_json::from_str(keys).ok()?;
    let [_, new] = list[..] else { return None };
    Some(replaced(text, text.substr_range(keys)?, new.get()))
}

fn with_true_total(text: &str) -> Option<String> {
    let document = Document::parse(text)?;
    let total = field(&document.object, "total")?;
    let count = document.servers.len();
    Some(replaced(text, text.substr_range(total)?, &count.to_string()))
}

/// The parts of a configuration. All of them are slices of its text.
struct Document<'a> {
    object: Object<'a>,
    list: &'a str,
    servers: Vec<Server<'a>>,
}

struct Server<'a> {
    pid: Pid,
    json: &'a str,
    fields: Object<'a>,
}

type Object<'a> = BTreeMap<String, &'a RawValue>;

impl<'a> Document<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let json = text.trim_prefix('\u{feff}');
        let file: Object = serde_json::from_str(json).ok()?;
        let object: Object = serde_json::from_str(field(&file, "object")?).ok()?;
        let list = field(&object, "Servers")?;
        let entries: Vec<&RawValue> = serde_json::from_str(list).ok()?;
        let servers = entries.into_iter().map(Server::parse).collect::<Option<_>>()?;
        Some(Self { object, list, servers })
    }

    fn server(&self, pid: Pid) -> Option<&Server<'a>> {
        self.servers.iter().find(|server| server.pid == pid)
    }
}

impl<'a> Server<'a> {
    fn parse(entry: &'a RawValue) -> Option<Self> {
        let json = entry.get();
        let fields: Object = serde_json::from_str(json).ok()?;
        let pid = serde_json::from_str(field(&fields, "mypid")?).ok()?;
        Some(Self { pid, json, fields })
    }
}

fn field<'a>(object: &Object<'a>, name: &str) -> Option<&'a str> {
    let (_, &value) = object.iter().find(|(field, _)| field.eq_ignore_ascii_case(name))?;
    Some(value.get())
}

fn replaced(text: &str, range: impl RangeBounds<usize>, by: &str) -> String {
    let mut text = text.to_owned();
    text.replace_range(range, by);
    text
}

/// Returns the space before a further element: a line break and an indentation, if they precede the
/// first element.
fn separator(elements: &str) -> &str {
    let length = elements.len() - elements.trim_start().len();
    let space = &elements[..length];
    if space.contains('\n') { space } else { " " }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";

    fn with_first(text: &str) -> Option<String> {
        with_field(text, Pid::new(2), "public_key", &format!("\"{NEW}\""))
    }

    fn with_new(text: &str) -> Option<String> {
        with_new_key(text, Pid::new(2), &NEW.parse().unwrap())
    }

    fn without_old(text: &str) -> Option<String> {
        without_old_key(text, Pid::new(2))
    }

    /// Returns a configuration in which server 2 lists these keys, with unusual spaces and cases.
    fn text(keys: &str) -> String {
        let keys = keys.replace("NEW", NEW);
        format!(
            "\u{feff}{{\"Object\": {{\"total\": 2,\t\"servers\": [\r\n\
             {{\"mypid\":1,\"url\":\"ü:1\", \"public_key\":\"JTKV\"}},\r\n\
             {{ \"PUBLIC_KEY\" :  {keys} , \"MyPid\": 2, \"url\": \"b:2\",\n\
             \"info\": {{\"public_key\": 7}} }}]}}}}\n\n"
        )
    }

    #[test]
    fn a_server_on_one_line_gets_its_key_there() {
        let text = "\u{feff}{\"Object\": {\"total\": 2,\t\"servers\": [\r\n\
                    {\"mypid\":1,\"url\":\"a:1\"},{ \"MyPid\": 2, \"url\": \"ü:2\" }]}}\n";
        let key = format!(r#", "public_key": "{NEW}""#);
        let expected = text.replace("\"ü:2\"", &format!("\"ü:2\"{key}"));
        assert_eq!(with_first(text), Some(expected));
    }

    #[test]
    fn a_server_on_many_lines_gets_a_line_more() {
        let text = "{\"object\": {\"Servers\": [{\n    \"url\": \"a:1\",\n    \"mypid\": 2\n  }]}}";
        let line = format!("2,\n    \"public_key\": \"{NEW}\"\n  }}");
        assert_eq!(with_first(text), Some(text.replace("2\n  }", &line)));
    }

    #[test]
    fn a_new_key_is_added_only_to_a_single_one() {
        for (before, after) in [
            (r#""OLD""#, Some(r#"["OLD", "NEW"]"#)),
            (r#"["OLD"]"#, Some(r#"["OLD", "NEW"]"#)),
            ("[\n\t\"OLD\"\n]", Some("[\n\t\"OLD\", \"NEW\"\n]")),
            (r#"["OLD", "NEW"]"#, None),
        ] {
            assert_eq!(with_new(&text(before)), after.map(text));
        }
    }

    #[test]
    fn the_old_key_is_removed_only_from_two() {
        for (before, after) in [
            (r#"["OLD", "NEW"]"#, Some(r#""NEW""#)),
            ("[ \"OLD\"\n,\t\"NEW\"\n]", Some(r#""NEW""#)),
            (r#""NEW""#, None),
            (r#"["NEW"]"#, None),
        ] {
            assert_eq!(without_old(&text(before)), after.map(text));
        }
    }

    #[test]
    fn a_field_is_replaced_in_any_case_but_not_within_info() {
        assert_eq!(with_first(&text("[\"OLD\"]")), Some(text("\"NEW\"")));
    }

    /// Returns a configuration with one server on each line.
    fn listing(pids: &[u32]) -> String {
        let servers: Vec<_> = pids.iter().map(|pid| format!("\n  {{\"mypid\": {pid}}}")).collect();
        let servers = servers.join(",");
        format!("{{\"object\": {{\"Servers\": [{servers}\n], \"Total\": {}}}}}", pids.len())
    }

    #[test]
    fn servers_come_and_go_with_their_lines_and_the_total() {
        assert_eq!(with_server(&listing(&[1, 3]), Pid::new(2)), Some(listing(&[1, 3, 2])));
        for (pid, rest) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
            assert_eq!(without_server(&listing(&[1, 2, 3]), Pid::new(pid)), Some(listing(&rest)));
        }
        assert_eq!(without_server(&listing(&[1]), Pid::new(1)), None);
    }

    #[test]
    fn a_text_without_these_servers_is_refused() {
        let keyless = r#"{"object": {"Servers": [{"mypid": 2}]}}"#;
        for text in ["", "{}", r#"{"object": {"Servers": [{"mypid": 3}]}}"#] {
            assert_eq!(with_first(text), None, "{text}");
        }
        for text in ["", "{}", r#"{"object": {"Servers": [{"mypid": 3}]}}"#, keyless] {
            assert_eq!(with_new(text), None, "{text}");
            assert_eq!(without_old(text), None, "{text}");
        }
    }
}
