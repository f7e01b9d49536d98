//! Formats responses as tables, or as lists where a table would not fit.

use super::response::{Part, parts};
use super::text::{headers, shown};
use ql::{Object, Value};
use std::fmt::Alignment;
use std::fmt::Write;
use terminal::escape;
use unicode_width::UnicodeWidthStr;

/// The fields of a message or an object, in the order of their columns.
pub(super) type Row = Vec<(String, Value)>;

/// Columns that come first, in this order. The others are sorted by name.
const FIRST_COLUMNS: [&str; 5] = ["namespace", "database", "name", "partition", "position"];
/// A table is used only if the terminal has space for the other columns plus this many characters of the last column.
/// The terminal wraps the rest of that column.
const MIN_LAST_COLUMN_WIDTH: usize = 20;
/// Cells are padded to at most this width, so that one huge cell does not enlarge all rows.
const MAX_PADDING: usize = 256;

/// How tables are laid out.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    /// Width of the terminal in columns.
    pub(super) width: usize,
    /// Whether to show each row as a list of its fields, instead of in a table.
    pub(super) expanded: bool,
}

impl Layout {
    /// Formats a response for people.
    pub(super) fn show(self, response: &str) -> String {
        let mut out = String::new();
        let mut messages = Vec::new();
        for part in parts(response) {
            if !matches!(part, Part::Message(_)) {
                self.flush(&mut out, &mut messages);
            }
            match part {
                Part::Message(fields) => messages.push(message(fields)),
                Part::Value(value) => self.value(&mut out, value),
                Part::Note(note) => line(&mut out, &format!("-- {note}")),
                Part::Other(text) => line(&mut out, text),
            }
        }
        self.flush(&mut out, &mut messages);
        out
    }

    fn flush(self, out: &mut String, messages: &mut Vec<Row>) {
        if !messages.is_empty() {
            self.counted(out, &std::mem::take(messages));
        }
    }

    /// Writes the result of an `INFO` statement.
    pub(super) fn value(self, out: &mut String, value: Value) {
        match value {
            Value::Object(fields) => {
                let (tables, fields): (Row, Row) = row(fields).into_iter().partition(|(_, value)| is_table(value));
                list(out, &fields);
                for (name, value) in tables {
                    // Print the field's name as a heading above its table. Omit the heading for the field `each`, which
                    // lists a topic's partitions.
                    if name != "each" {
                        line(out, &format!("\n{name}:"));
                    } else {
                        out.push('\n');
                    }
                    self.value(out, value);
                }
            }
            Value::Array(items) if items.iter().all(|item| matches!(item, Value::Object(_))) => {
                self.counted(out, &rows(items));
            }
            other => line(out, &shown(&other)),
        }
    }

    /// Writes rows as a table. If the table is too wide, writes each row as a list instead.
    pub(super) fn rows(self, out: &mut String, rows: &[Row]) {
        let mut columns: Vec<Column<'_>> = Vec::new();
        for (name, value) in rows.iter().flatten() {
            if *value != Value::None && !columns.iter().any(|column| column.name == name) {
                columns.push(Column::new(name, rows));
            }
        }
        let narrow: usize = columns.iter().map(|column| column.width + 3).sum();
        let last = columns.last().map_or(0, |column| column.width);
        if self.expanded || narrow - last.saturating_sub(MIN_LAST_COLUMN_WIDTH) > self.width {
            for (index, row) in rows.iter().enumerate() {
                line(out, &format!("-[ {} ]{}", index + 1, "-".repeat(20)));
                list(out, row);
            }
        } else if !columns.is_empty() {
            table(out, &columns, self.width);
        }
    }

    /// Writes rows, and their number below them.
    pub(super) fn counted(self, out: &mut String, rows: &[Row]) {
        self.rows(out, rows);
        out.push_str(&row_count(rows.len()));
    }
}

/// The line below a table.
pub(super) fn row_count(rows: usize) -> String {
    format!("({rows} row{})\n", if rows == 1 { "" } else { "s" })
}

struct Column<'r> {
    name: &'r str,
    cells: Vec<String>,
    width: usize,
    /// Right for a column of numbers, and otherwise left.
    alignment: Alignment,
}

impl<'r> Column<'r> {
    fn new(name: &'r str, rows: &[Row]) -> Self {
        let fields = rows.iter().map(|row| row.iter().find(|(other, _)| other == name));
        let values = fields.map(|field| field.map_or(&Value::None, |(_, value)| value));
        let cells: Vec<String> = values.clone().map(|value| escape(&shown(value)).into_owned()).collect();
        let is_number = |value: &Value| {
            matches!(
                value,
                Value::Int(_) | Value::Float(_) | Value::Decimal(_) | Value::None | Value::Null
            )
        };
        Self {
            name,
            width: cells.iter().map(|cell| cell.width()).fold(name.width(), usize::max),
            alignment: if values.clone().all(is_number) {
                Alignment::Right
            } else {
                Alignment::Left
            },
            cells,
        }
    }
}

fn table(out: &mut String, columns: &[Column<'_>], screen: usize) {
    let row = |cell: &dyn Fn(&Column<'_>) -> String| {
        let cells: Vec<String> = columns.iter().map(cell).collect();
        format!(" {}", cells.join(" | ")).trim_end().to_owned() + "\n"
    };
    out.push_str(&row(&|column| pad(&escape(column.name), column.width, Alignment::Left)));
    let dashes: Vec<String> = columns
        .iter()
        .map(|column| "-".repeat(column.width.min(MAX_PADDING) + 2))
        .collect();
    out.extend(dashes.join("+").chars().take(screen));
    out.push('\n');
    for index in 0..columns[0].cells.len() {
        out.push_str(&row(&|column| {
            pad(&column.cells[index], column.width, column.alignment)
        }));
    }
}

fn pad(text: &str, to: usize, alignment: Alignment) -> String {
    let blanks = " ".repeat(to.min(MAX_PADDING).saturating_sub(text.width()));
    match alignment {
        Alignment::Right => blanks + text,
        _ => text.to_owned() + &blanks,
    }
}

/// Writes one line for each field.
pub(super) fn list(out: &mut String, fields: &[(String, Value)]) {
    let mut flat = Vec::new();
    fields.iter().for_each(|(name, value)| flatten(name, value, &mut flat));
    let most = flat.iter().map(|(name, _)| name.width()).max().unwrap_or(0);
    for (name, value) in flat {
        line(out, &format!("{} | {value}", pad(&name, most, Alignment::Left)));
    }
}

/// Appends `name` and the text of `value` to `into`. An object gives one pair for each field, with names such as
/// `load.memory`.
fn flatten(name: &str, value: &Value, into: &mut Vec<(String, String)>) {
    match value {
        Value::None => {}
        Value::Object(fields) => {
            let fields = fields.iter();
            fields.for_each(|(inner, value)| flatten(&format!("{name}.{inner}"), value, into));
        }
        value => into.push((escape(name).into_owned(), shown(value))),
    }
}

fn line(out: &mut String, text: &str) {
    let (breaks, text) = text.split_at(text.len() - text.trim_start_matches('\n').len());
    // Writing to a string cannot fail.
    let _ = writeln!(out, "{breaks}{}", escape(text).trim_end());
}

fn is_table(value: &Value) -> bool {
    let Value::Array(items) = value else { return false };
    !items.is_empty() && items.iter().all(|item| matches!(item, Value::Object(_)))
}

/// Converts a list of objects to rows. An object with a list in its field `each` becomes one row per item of that list.
/// For example, a topic becomes one row per partition.
fn rows(items: Vec<Value>) -> Vec<Row> {
    let mut rows = Vec::new();
    for item in items {
        let Value::Object(mut fields) = item else { continue };
        match fields.remove("each") {
            Some(Value::Array(inner)) => {
                for inner in inner {
                    let Value::Object(inner) = inner else { continue };
                    let mut fields = fields.clone();
                    fields.extend(inner);
                    rows.push(row(fields));
                }
            }
            _ => rows.push(row(fields)),
        }
    }
    rows
}

/// Converts an object to a row. Node ids are left out where the member's name is available.
fn row(mut fields: Object) -> Row {
    if let Some(name) = fields.remove("leader_name") {
        fields.insert("leader".to_owned(), name);
    }
    if fields.contains_key("name") {
        fields.remove("node");
    }
    let mut row: Row = fields.into_iter().collect();
    row.sort_by_key(|(name, _)| {
        FIRST_COLUMNS
            .iter()
            .position(|first| first == name)
            .unwrap_or(FIRST_COLUMNS.len())
    });
    row
}

/// Converts a message to a row. A Kafka client's record gets separate columns for its key, headers and value.
pub(super) fn message(mut fields: Object) -> Row {
    let value = fields.remove("value").unwrap_or_default();
    let mut columns = row(fields);
    match value {
        Value::Object(parts) if is_record(&parts) => {
            let part = |name: &str| parts.get(name).cloned().unwrap_or_default();
            let headers = match parts.get("headers") {
                Some(Value::Array(list)) if !list.is_empty() => Value::String(headers(list)),
                _ => Value::None,
            };
            columns.push(("key".to_owned(), part("key")));
            columns.push(("headers".to_owned(), headers));
            columns.push(("value".to_owned(), part("value")));
        }
        value => columns.push(("value".to_owned(), value)),
    }
    columns
}

/// Whether a message's value is a Kafka client's record.
pub(super) fn is_record(parts: &Object) -> bool {
    let names = ["headers", "key", "timestamp", "value"];
    let is_bytes = |name: &str| matches!(parts.get(name), Some(Value::Bytes(_) | Value::Null));
    parts.keys().eq(names) && is_bytes("key") && is_bytes("value")
}

#[cfg(test)]
mod tests {
    use super::*;

    const WIDE: Layout = Layout {
        width: 200,
        expanded: false,
    };

    #[test]
    fn records_of_kafka_clients_are_a_table_with_their_text() {
        let response = "0:5: { appended: 1, partition: 0, position: 5, \
             value: { headers: [], key: 0x632d3137, timestamp: 1, value: 0x3132302e3030 } }\n\
             1:7: { appended: 2, partition: 1, position: 7, \
             value: { headers: [], key: NULL, timestamp: 1, value: 0x00ff } }\n\
             -- lapsed: 3\n";
        assert_eq!(
            WIDE.show(response),
            " partition | position | appended | key  | value\n\
             -----------+----------+----------+------+--------\n         \
             0 |        5 |        1 | c-17 | 120.00\n         \
             1 |        7 |        2 |      | 0x00ff\n\
             (2 rows)\n-- lapsed: 3\n"
        );
    }

    #[test]
    fn columns_line_up_after_wide_and_combining_characters() {
        for (text, width) in [("漢字", 4), ("e\u{301}", 1), ("✅", 2), ("👩\u{200d}🚀", 2), ("น้ำ", 2)] {
            let table = WIDE.show(&format!("[{{ a: '{text}', b: 1 }}, {{ a: 'abcde', b: 2 }}]\n"));
            let row = format!(" {text}{} | 1\n", " ".repeat(5 - width));
            assert!(table.contains(&row), "{table}");
        }
    }

    #[test]
    fn a_topic_is_a_list_and_a_table_of_its_partitions() {
        let response = "{ each: [{ leader: 'a7', leader_name: 'one', partition: 0 }], name: 't', partitions: 1 }\n";
        assert_eq!(
            WIDE.show(response),
            "name       | t\npartitions | 1\n\n partition | leader\n-----------+--------\n         0 | one\n(1 row)\n"
        );
    }

    #[test]
    fn the_topics_of_a_group_have_a_row_for_each_partition() {
        let response =
            "{ state: 'Stable', topics: [{ each: [{ lag: 4, partition: 0 }, { partition: 1 }], name: 't' }] }\n";
        assert_eq!(
            WIDE.show(response),
            "state | Stable\n\ntopics:\n name | partition | lag\n------+-----------+-----\n t    |         0 |   4\n \
             t    |         1 |\n(2 rows)\n"
        );
    }

    #[test]
    fn what_is_too_wide_for_the_terminal_is_a_list() {
        let response = "[{ load: { memory: 7 }, name: 'one', node: 'a7' }]\n";
        let list = format!(
            "-[ 1 ]{}\nname        | one\nload.memory | 7\n(1 row)\n",
            "-".repeat(20)
        );
        let narrow = Layout { width: 10, ..WIDE };
        let expanded = Layout { expanded: true, ..WIDE };
        assert_eq!(narrow.show(response), list);
        assert_eq!(expanded.show(response), list);
        assert_eq!(WIDE.show("[]\n"), "(0 rows)\n");
    }

    #[test]
    fn one_huge_cell_does_not_enlarge_the_other_rows() {
        let huge = "x".repeat(100_000);
        let response = format!("[{{ a: '{huge}', b: 1 }}{}]\n", ", { a: 'x', b: 1 }".repeat(100));
        let pipe = Layout {
            width: usize::MAX,
            ..WIDE
        };
        assert!(pipe.show(&response).len() < 2 * huge.len());
    }

    #[test]
    fn names_and_values_cannot_command_the_terminal() {
        for response in [
            "[{ name: 'a\u{1b}[2J' }]\n",
            "{ 'b\u{1b}[2J': 1 }\n",
            "'c\u{1b}[2J'\n",
            "1: { position: 1, value: 'd\u{1b}[2J' }\n",
            "-- e\u{1b}[2J\n",
            "f\u{1b}[2J\n",
        ] {
            let shown = WIDE.show(response);
            assert!(shown.contains("\\u001b[2J") && !shown.contains('\u{1b}'), "{shown}");
        }
    }
}
