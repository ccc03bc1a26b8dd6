//! Human-readable text tables.

use std::io::{self, Write};
use std::ops::Range;

use crate::text::DisplayBytes;

/// A table whose columns are as wide as their longest cell. Terminal control characters are escaped.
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
        let shown = |cell: String| DisplayBytes { bytes: cell.as_bytes(), escape_control_chars: true }.to_string();
        self.rows.push(cells.into_iter().map(shown).collect());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.len() == 1
    }

    pub(crate) fn print(&self, out: &mut dyn Write) -> io::Result<()> {
        let columns = self.rows.iter().map(Vec::len).max().unwrap_or(0);
        let width =
            |column: usize| self.rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
        let widths: Vec<_> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
        for row in &self.rows {
            let mut line = String::new();
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                let pad = " ".repeat(width - cell.chars().count());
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
}
