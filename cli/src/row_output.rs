//! The options of the commands that print the rows of a SQL statement: their format, and their file.

use std::path::{Path, PathBuf};

use clap::Args;
use skein_base::error::Result;
use skein_engine::sql::formulas::Formulas;

use super::{
    output::{self, DataWriter, Output},
    sql::Format,
    table::Screen,
};

/// How and where rows are written.
#[derive(Args)]
pub(crate) struct RowOutputArguments {
    /// Output format. Default: inferred from the --output file extension, otherwise a table.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<Format>,
    /// How to handle CSV cells that a spreadsheet would evaluate as formulas, such as =1+1: warn,
    /// keep (no warning), or escape (prefix with ').
    #[arg(long, default_value = "warn", value_name = "HOW")]
    formulas: Formulas,
    /// Write to a file instead of standard output.
    #[arg(short, long)]
    output: Option<PathBuf>,
}

impl RowOutputArguments {
    /// Returns None for standard output.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.output.as_deref()
    }

    pub(crate) fn screen(&self) -> Screen {
        if self.output.is_some() { Screen::PLAIN } else { Screen::of_stdout() }
    }

    /// Chooses the format, and warns of a misleading file name. Errors: `Invalid` if a binary format
    /// would be written to a terminal.
    pub(crate) fn choose_format(&self) -> Result<Format> {
        let format = output::format_for(self.format, self.file());
        match (format, self.file()) {
            (Format::Arrow, None) => output::refuse_terminal("arrow")?,
            (Format::Parquet, None) => output::refuse_terminal("parquet")?,
            _ => {}
        }
        output::warn_of_file_name::<Format>(self.file());
        Ok(format)
    }

    /// Opens the file, or standard output. Errors: `Unavailable`.
    pub(crate) fn open(&self) -> Result<Output> {
        Output::open(self.output.clone())
    }

    /// Returns the writer for a machine-readable `format`.
    pub(crate) fn writer(&self, format: Format) -> DataWriter {
        DataWriter::new((format == Format::Csv).then_some(self.formulas))
    }
}
