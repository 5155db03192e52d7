//! Which columns of a table become key, value and headers of its records.

use std::ops::Range;

use bytes::Bytes;
use clap::Args;

use super::piece::Parts;

/// Which columns become what.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct Columns {
    /// Name of the csv column with the keys [default: key, if there is one]
    #[arg(id = "key_column", long = "key-column", value_name = "NAME")]
    pub(crate) key: Option<String>,
    /// Name of the csv column with the values [default: value]
    #[arg(id = "value_column", long = "value-column", value_name = "NAME")]
    pub(crate) value: Option<String>,
    /// Name of a csv column to write as a header of each record; can be repeated
    #[arg(id = "header_columns", long = "header-column", value_name = "NAME")]
    pub(crate) headers: Vec<String>,
}

/// Where the columns of a table stand.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) width: usize,
    key: Option<usize>,
    value: usize,
    headers: Vec<(usize, String)>,
}

impl Columns {
    /// Where the wanted columns stand among these; else what is missing, and what to do.
    pub(super) fn layout(&self, names: &[String]) -> Result<Layout, (String, &'static str)> {
        let place = |wanted: &str| {
            let same = |name: &&String| name.to_lowercase() == wanted.trim().to_lowercase();
            let exact = names.iter().position(|name| name == wanted);
            // With capital letters in other places only if it is clear which one is meant.
            exact.or_else(|| {
                names.iter().position(|name| same(&name)).filter(|_| names.iter().filter(same).count() == 1)
            })
        };
        let column = |wanted: &String| {
            place(wanted).ok_or_else(|| {
                let there: String = names.join(", ").chars().take(200).collect();
                let message = format!("column {wanted:?} not found; available columns: {there}");
                (
                    message,
                    "select columns with --value-column, --key-column and --header-column; the first line \
                     must contain the column names",
                )
            })
        };
        let headers = self.headers.iter().map(|name| column(name).map(|at| (at, name.clone())));
        Ok(Layout {
            width: names.len(),
            key: self.key.as_ref().map_or_else(|| Ok(place("key")), |name| column(name).map(Some))?,
            value: column(self.value.as_ref().unwrap_or(&"value".to_owned()))?,
            headers: headers.collect::<Result<_, _>>()?,
        })
    }
}

impl Layout {
    /// The record of a row, whose cells are these parts of its text. An empty cell is an empty value, but no key and no header.
    ///
    /// # Errors
    /// The row has too many cells or too few.
    pub(super) fn record(&self, text: &str, ranges: &[Range<usize>]) -> Result<Parts, String> {
        let is_wider = ranges.iter().skip(self.width).any(|range| !range.is_empty());
        if is_wider || ranges.len() < self.width {
            let (there, named) = (ranges.len(), self.width);
            return Err(format!(
                "the number of columns differs from the header row: {there} instead of {named}"
            ));
        }
        let text = Bytes::copy_from_slice(text.as_bytes());
        let cell =
            |column: usize| ranges.get(column).map(|range| text.slice(range.clone())).unwrap_or_default();
        let filled = |column: usize| Some(cell(column)).filter(|cell| !cell.is_empty());
        Ok(Parts {
            key: self.key.and_then(filled),
            value: Some(cell(self.value)),
            headers: self
                .headers
                .iter()
                .filter_map(|(column, name)| Some((name.clone(), filled(*column)?)))
                .collect(),
            ..Parts::default()
        })
    }
}
