//! Maps CSV columns to the key, value and headers of records.

use std::ops::Range;

use bytes::Bytes;
use clap::Args;

use super::piece::Parts;

/// Flags that select the CSV columns for the key, value and headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct Columns {
    /// Name of the CSV column that holds the record key [default: key, if present]
    #[arg(id = "key_column", long = "key-column", value_name = "NAME")]
    pub(crate) key: Option<String>,
    /// Name of the CSV column that holds the record value [default: value]
    #[arg(id = "value_column", long = "value-column", value_name = "NAME")]
    pub(crate) value: Option<String>,
    /// Name of a CSV column to write as a record header; can be repeated
    #[arg(id = "header_columns", long = "header-column", value_name = "NAME")]
    pub(crate) headers: Vec<String>,
}

/// The indexes of the selected columns in a CSV row.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) width: usize,
    key: Option<usize>,
    value: usize,
    headers: Vec<(usize, String)>,
}

impl Columns {
    /// Finds the selected columns among the header row's `names`. Fails with a message and a hint if one is
    /// missing.
    pub(super) fn layout(&self, names: &[String]) -> Result<Layout, (String, &'static str)> {
        let place = |wanted: &str| {
            let same = |name: &&String| name.to_lowercase() == wanted.trim().to_lowercase();
            let exact = names.iter().position(|name| name == wanted);
            // Fall back to a case-insensitive match only if it is unambiguous.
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
    /// Builds the record for a row whose cells are the given `ranges` of `text`. An empty cell gives an empty
    /// value, but no key and no header.
    ///
    /// # Errors
    /// Fails if the row has too many or too few cells.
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
