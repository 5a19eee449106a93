//! Reads the fields of a value in the binary format.

use crate::error::{ValueError, ValueErrorKind};

/// Maximum elements to preallocate, so that a forged count cannot exhaust memory.
pub(crate) const PREALLOCATE_MAX: usize = 1024;

/// Takes bytes from the front.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn take<const N: usize>(&mut self) -> Result<[u8; N], ValueError> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or_else(insufficient)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn slice(&mut self, length: usize) -> Result<&'a [u8], ValueError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or_else(insufficient)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn end(&self) -> Result<(), ValueError> {
        if self.0.is_empty() { Ok(()) } else { Err(incorrect()) }
    }
}

pub(crate) fn fixed<const N: usize>(bytes: &[u8]) -> Result<[u8; N], ValueError> {
    if bytes.len() < N {
        return Err(insufficient());
    }
    bytes.try_into().map_err(|_| incorrect())
}

/// Valid UTF-8 without zero bytes.
pub(crate) fn text(bytes: &[u8]) -> Result<&str, ValueError> {
    let bad = |at: usize, length: usize| {
        let shown: Vec<String> =
            bytes[at..bytes.len().min(at + length)].iter().map(|b| format!("0x{b:02x}")).collect();
        ValueError::new(
            ValueErrorKind::InvalidCharacter,
            format!("invalid byte sequence for encoding \"UTF8\": {}", shown.join(" ")),
        )
    };
    if let Some(zero) = bytes.iter().position(|byte| *byte == 0) {
        return Err(bad(zero, 1));
    }
    std::str::from_utf8(bytes).map_err(|error| {
        let at = error.valid_up_to();
        // PostgreSQL shows as many bytes as the leading byte announces.
        let length = match bytes[at] {
            0xc0..0xe0 => 2,
            0xe0..0xf0 => 3,
            0xf0..0xf8 => 4,
            _ => 1,
        };
        bad(at, length)
    })
}

pub(crate) fn invalid(message: String) -> ValueError {
    ValueError::new(ValueErrorKind::InvalidBinary, message)
}

pub(crate) fn insufficient() -> ValueError {
    invalid("insufficient data left in message".into())
}

pub(crate) fn incorrect() -> ValueError {
    invalid("incorrect binary data format".into())
}
