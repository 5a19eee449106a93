//! A cursor over the values of one primitive Parquet column, with their nesting levels.

use anyhow::{Context, Result, ensure};
use parquet::{
    column::{
        page::{Page, PageMetadata, PageReader},
        reader::{ColumnReader, ColumnReaderImpl, get_column_reader},
    },
    data_type::DataType,
    errors::ParquetError,
    file::reader::RowGroupReader,
};

use super::scalar::Physical;

/// Rows that are decoded at once. Few, because one row can be large.
const BATCH_ROWS: usize = 64;

/// Writers aim at pages of 1 MB.
const PAGE_BYTES_MAX: usize = 256 << 20;

/// Run-length encoding lets a tiny page declare billions of values.
const PAGE_VALUES_MAX: u32 = 64 << 20;

pub struct Leaf {
    reader: ColumnReader,
    definition_max: i16,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
    values: std::vec::IntoIter<Physical>,
    position: usize,
    n_levels: usize,
}

impl Leaf {
    pub fn new(group: &dyn RowGroupReader, index: usize) -> Result<Leaf> {
        let column = group.metadata().column(index).column_descr_ptr();
        let pages = LimitedPages(group.get_column_page_reader(index)?);
        Ok(Leaf {
            definition_max: column.max_def_level(),
            reader: get_column_reader(column, Box::new(pages)),
            definitions: Vec::new(),
            repetitions: Vec::new(),
            values: Vec::new().into_iter(),
            position: 0,
            n_levels: 0,
        })
    }

    /// Returns the definition level of the next value.
    pub fn definition(&mut self) -> Result<i16> {
        if self.position == self.n_levels {
            self.fill()?;
        }
        Ok(self.definitions.get(self.position).copied().unwrap_or(0))
    }

    /// Returns the repetition level of the next value. A batch ends with a row, so the level after
    /// its last value is 0.
    pub fn repetition(&self) -> i16 {
        self.repetitions.get(self.position).copied().unwrap_or(0)
    }

    /// Consumes the next value, which is `None` for NULL and for an empty list.
    pub fn take(&mut self) -> Result<Option<Physical>> {
        let is_present = self.definition()? == self.definition_max;
        self.position += 1;
        is_present.then(|| self.values.next().context("a column lacks values")).transpose()
    }

    fn fill(&mut self) -> Result<()> {
        fn read<T: DataType>(
            reader: &mut ColumnReaderImpl<T>,
            (definitions, repetitions): (&mut Vec<i16>, &mut Vec<i16>),
            convert: impl Fn(T::T) -> Physical,
        ) -> Result<(usize, Vec<Physical>)> {
            let mut values = Vec::new();
            let (.., n_levels) = reader.read_records(
                BATCH_ROWS,
                Some(definitions),
                Some(repetitions),
                &mut values,
            )?;
            Ok((n_levels, values.into_iter().map(convert).collect()))
        }
        self.definitions.clear();
        self.repetitions.clear();
        let levels = (&mut self.definitions, &mut self.repetitions);
        let (n_levels, values) = match &mut self.reader {
            ColumnReader::BoolColumnReader(it) => read(it, levels, Physical::Bool),
            ColumnReader::Int32ColumnReader(it) => read(it, levels, Physical::Int32),
            ColumnReader::Int64ColumnReader(it) => read(it, levels, Physical::Int64),
            ColumnReader::Int96ColumnReader(it) => read(it, levels, Physical::Int96),
            ColumnReader::FloatColumnReader(it) => read(it, levels, Physical::Float),
            ColumnReader::DoubleColumnReader(it) => read(it, levels, Physical::Double),
            ColumnReader::ByteArrayColumnReader(it) => read(it, levels, Physical::Bytes),
            ColumnReader::FixedLenByteArrayColumnReader(it) => {
                read(it, levels, |bytes| Physical::Bytes(bytes.into()))
            }
        }?;
        ensure!(n_levels > 0, "a column has fewer rows than its row group");
        (self.position, self.n_levels, self.values) = (0, n_levels, values.into_iter());
        Ok(())
    }
}

/// Refuses oversized pages before their values are decoded.
struct LimitedPages(Box<dyn PageReader>);

impl Iterator for LimitedPages {
    type Item = Result<Page, ParquetError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.get_next_page().transpose()
    }
}

impl PageReader for LimitedPages {
    fn get_next_page(&mut self) -> Result<Option<Page>, ParquetError> {
        match self.0.get_next_page()? {
            Some(it) if it.buffer().len() > PAGE_BYTES_MAX || it.num_values() > PAGE_VALUES_MAX => {
                Err(ParquetError::General(format!(
                    "a page exceeds {} MB or {PAGE_VALUES_MAX} values",
                    PAGE_BYTES_MAX >> 20
                )))
            }
            page => Ok(page),
        }
    }

    fn peek_next_page(&mut self) -> Result<Option<PageMetadata>, ParquetError> {
        self.0.peek_next_page()
    }

    fn skip_next_page(&mut self) -> Result<(), ParquetError> {
        self.0.skip_next_page()
    }

    fn at_record_boundary(&mut self) -> Result<bool, ParquetError> {
        self.0.at_record_boundary()
    }
}
