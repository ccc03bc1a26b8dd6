//! Human-readable text tables.

use std::io::{self, Write};
use std::ops::Range;

use unicode_width::UnicodeWidthStr;

use crate::text::{DisplayBytes, without_middle};

/// A longer cell does not widen its column, so it displaces only its own row.
const COLUMN_CHARS_MAX: usize = 100;

/// A longer cell is shortened. The name of a topic always fits.
const CELL_CHARS_MAX: usize = 256;

/// A table whose columns are as wide as their longest ordinary cell. Terminal control characters are escaped.
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
    number_columns: Range<usize>,
}

impl Table {
    pub(crate) fn new(head: &[&str]) -> Self {
        Table { rows: vec![head.iter().map(|cell| (*cell).to_owned()).collect()], number_columns: 0..0 }
    }

    /// Right-aligns these columns.
    pub(crate) fn with_numbers(self, number_columns: Range<usize>) -> Self {
        Table { number_columns, ..self }
    }

    pub(crate) fn add_row(&mut self, cells: impl IntoIterator<Item = String>) {
        let shown = |cell: String| {
            let cell = without_middle(&cell, CELL_CHARS_MAX);
            DisplayBytes { bytes: cell.as_bytes(), escape_control_chars: true }.to_string()
        };
        self.rows.push(cells.into_iter().map(shown).collect());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.len() == 1
    }

    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let lengths = |column: usize| self.rows.iter().filter_map(move |row| Some(row.get(column)?.width()));
        let width = |column| lengths(column).filter(|len| *len <= COLUMN_CHARS_MAX).max().unwrap_or(0);
        let widths: Vec<_> = (0..columns).map(width).collect();
        for row in &self.rows {
            let mut line = String::new();
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let pad = " ".repeat(width.saturating_sub(cell.width()));
                if self.number_columns.contains(&column) {
                    line += &format!("{pad}{cell}  ")
                } else {
                    line += &format!("{cell}{pad}  ")
                }
            }
            writeln!(out, "{}", line.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_numbers_right_justified() {
        let mut table = Table::new(&["TOPIC", "SIZE", "NOTE"]).with_numbers(1..2);
        table.add_row(["a", "12 bytes", ""].map(str::to_owned));
        table.add_row(["longer", "1 KiB", "x"].map(str::to_owned));
        let mut out = Vec::new();
        table.print(&mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "TOPIC       SIZE  NOTE\na       12 bytes\nlonger     1 KiB  x\n");
    }

    #[test]
    fn wide_characters_take_two_columns() {
        let mut table = Table::new(&["REASON", "ID"]);
        table.add_row(["失敗", "1"].map(str::to_owned));
        let mut out = Vec::new();
        table.print(&mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "REASON  ID\n失敗    1\n");
    }

    #[test]
    fn long_cell_keeps_its_end_and_widens_no_other_row() {
        let mut table = Table::new(&["REASON", "ID"]);
        table.add_row([format!("failed: {}: refused", "é".repeat(4000)), "1".to_owned()]);
        table.add_row(["timeout", "2"].map(str::to_owned));
        let mut out = Vec::new();
        table.print(&mut out).unwrap();
        let out = String::from_utf8(out).unwrap();
        assert!(out.starts_with("REASON   ID\nfailed: é") && out.ends_with("é: refused  1\ntimeout  2\n"), "{out}");
        assert!(out.chars().count() < 300);
    }
}
