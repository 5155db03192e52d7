//! Maps CSV columns to the key, value and headers of records.

use std::ops::Range;

use bytes::Bytes;
use clap::Args;

use super::input_record::StructuredRecordFields;

/// Flags that select the CSV columns for the key, value and headers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct CsvColumnArgs {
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
pub(super) struct CsvColumnIndexes {
    pub(super) column_count: usize,
    key: Option<usize>,
    value: usize,
    headers: Vec<(usize, String)>,
}

impl CsvColumnArgs {
    /// Finds the selected columns among the header row's `names`. Fails with a message and a hint if one is
    /// missing.
    pub(super) fn layout(&self, names: &[String]) -> Result<CsvColumnIndexes, (String, &'static str)> {
        let find_index = |column_name: &str| {
            let matches_ignoring_case =
                |name: &&String| name.to_lowercase() == column_name.trim().to_lowercase();
            let exact = names.iter().position(|name| name == column_name);
            // Fall back to a case-insensitive match only if it is unambiguous.
            exact.or_else(|| {
                names
                    .iter()
                    .position(|name| matches_ignoring_case(&name))
                    .filter(|_| names.iter().filter(matches_ignoring_case).count() == 1)
            })
        };
        let column = |column_name: &String| {
            find_index(column_name).ok_or_else(|| {
                let available: String = names.join(", ").chars().take(200).collect();
                let message = format!("column {column_name:?} not found; available columns: {available}");
                (
                    message,
                    "select columns with --value-column, --key-column and --header-column; the first line \
                     must contain the column names",
                )
            })
        };
        let headers = self.headers.iter().map(|name| column(name).map(|index| (index, name.clone())));
        Ok(CsvColumnIndexes {
            column_count: names.len(),
            key: self.key.as_ref().map_or_else(|| Ok(find_index("key")), |name| column(name).map(Some))?,
            value: column(self.value.as_ref().unwrap_or(&"value".to_owned()))?,
            headers: headers.collect::<Result<_, _>>()?,
        })
    }
}

impl CsvColumnIndexes {
    /// Builds the record for a row whose cells are the given `ranges` of `text`. An empty cell gives an empty
    /// value, but no key and no header.
    ///
    /// # Errors
    /// Fails if the row has too many or too few cells.
    pub(super) fn to_record(
        &self,
        text: &str,
        ranges: &[Range<usize>],
    ) -> Result<StructuredRecordFields, String> {
        let has_extra_cells = ranges.iter().skip(self.column_count).any(|range| !range.is_empty());
        if has_extra_cells || ranges.len() < self.column_count {
            let (actual, expected) = (ranges.len(), self.column_count);
            return Err(format!(
                "the number of columns differs from the header row: {actual} instead of {expected}"
            ));
        }
        let text = Bytes::copy_from_slice(text.as_bytes());
        let cell =
            |column: usize| ranges.get(column).map(|range| text.slice(range.clone())).unwrap_or_default();
        let non_empty_cell = |column: usize| Some(cell(column)).filter(|cell| !cell.is_empty());
        Ok(StructuredRecordFields {
            key: self.key.and_then(non_empty_cell),
            value: Some(cell(self.value)),
            headers: self
                .headers
                .iter()
                .filter_map(|(column, name)| Some((name.clone(), non_empty_cell(*column)?)))
                .collect(),
            ..StructuredRecordFields::default()
        })
    }
}
