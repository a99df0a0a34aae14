//! TiDB's binary JSON. Source: `pkg/types/json_binary.go`.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::datum::{Fault, take, uvarint};
use crate::float;
use crate::time::{DateTime, MAX_DIGITS, Time};
use crate::value::{write_hex, write_number, write_signed};

const OBJECT: u8 = 1;
const ARRAY: u8 = 3;
const LITERAL: u8 = 4;
const INT: u8 = 9;
const UINT: u8 = 10;
const DOUBLE: u8 = 11;
const STRING: u8 = 12;
const OPAQUE: u8 = 13;
const DATE: u8 = 14;
const DATETIME: u8 = 15;
const TIMESTAMP: u8 = 16;
const TIME: u8 = 17;

/// TiDB accepts 100 levels, but older releases did not check every function.
const MAX_DEPTH: usize = 300;

/// A JSON document that has been checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Json<'a> {
    /// The type and the body.
    bytes: Cow<'a, [u8]>,
    survives_as_text: bool,
}

impl<'a> Json<'a> {
    pub(crate) const NULL: Self = Self {
        bytes: Cow::Borrowed(&[LITERAL, 0]),
        survives_as_text: true,
    };

    /// Splits a document off the start of `bytes`.
    pub(crate) fn split(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), Fault> {
        let mut walk = Walk::new(bytes, None);
        let size = walk.document(bytes)?;
        let (bytes, rest) = bytes.split_at_checked(size).ok_or(Fault::Malformed)?;
        // Printing has only the document's own size to spend.
        if walk.limit - walk.budget > size {
            return Err(Fault::Malformed);
        }
        Ok((
            Self {
                bytes: Cow::Borrowed(bytes),
                survives_as_text: walk.survives_as_text,
            },
            rest,
        ))
    }

    /// Returns whether the text, parsed again, is the same document. Dates, times and binary strings inside JSON become strings.
    pub fn survives_as_text(&self) -> bool {
        self.survives_as_text
    }

    pub(crate) fn into_owned(self) -> Json<'static> {
        Json {
            bytes: self.bytes.into_owned().into(),
            survives_as_text: self.survives_as_text,
        }
    }

    pub(crate) fn write_text(&self, out: &mut Vec<u8>) {
        // The same walk has succeeded in `split`.
        let _ = Walk::new(&self.bytes, Some(out)).document(&self.bytes);
    }
}

/// Checks a document, and prints it if there is an output.
struct Walk<'o> {
    out: Option<&'o mut Vec<u8>>,
    limit: usize,
    /// The bytes that may still be read. Entries that share their bytes could otherwise expand exponentially.
    budget: usize,
    survives_as_text: bool,
}

impl<'o> Walk<'o> {
    fn new(bytes: &[u8], out: Option<&'o mut Vec<u8>>) -> Self {
        Self {
            out,
            limit: bytes.len(),
            budget: bytes.len(),
            survives_as_text: true,
        }
    }

    fn print(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if let Some(out) = &mut self.out {
            write(out);
        }
    }

    /// Prints a value of a type that JSON text does not have.
    fn print_as_string(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.survives_as_text = false;
        self.print(|out| {
            out.push(b'"');
            write(out);
            out.push(b'"');
        });
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Fault> {
        self.budget = self.budget.checked_sub(bytes).ok_or(Fault::Malformed)?;
        Ok(())
    }

    fn document(&mut self, bytes: &[u8]) -> Result<usize, Fault> {
        let (kind, body) = bytes.split_first().ok_or(Fault::Malformed)?;
        Ok(1 + self.value(*kind, body, 0)?)
    }

    /// Returns the size of the value at the start of `body`.
    fn value(&mut self, kind: u8, body: &[u8], depth: usize) -> Result<usize, Fault> {
        let mut rest = body;
        match kind {
            OBJECT | ARRAY => return self.container(kind == OBJECT, body, depth),
            LITERAL => self.literal(u8::from_le_bytes(take(&mut rest)?))?,
            INT => {
                let value = i64::from_le_bytes(take(&mut rest)?);
                self.print(|out| write_signed(value, out));
            }
            UINT => {
                let value = u64::from_le_bytes(take(&mut rest)?);
                self.print(|out| write_number(value, 1, out));
            }
            DOUBLE => {
                let value = f64::from_le_bytes(take(&mut rest)?);
                if !value.is_finite() {
                    return Err(Fault::Malformed);
                }
                self.print(|out| float::write_json(value, out));
            }
            STRING => self.string(counted(&mut rest)?),
            OPAQUE => {
                let [code] = take(&mut rest)?;
                let bytes = counted(&mut rest)?;
                self.print_as_string(|out| {
                    out.extend(
                        format!("base64:type{code}:{}", BASE64_STANDARD.encode(bytes)).bytes(),
                    );
                });
            }
            DATE | DATETIME | TIMESTAMP => {
                let bits = u64::from_le_bytes(take(&mut rest)?);
                let digits = (kind != DATE).then_some(MAX_DIGITS);
                let time = DateTime::of_json(bits, digits).ok_or(Fault::Malformed)?;
                self.print_as_string(|out| time.write_text(out));
            }
            TIME => {
                let nanos = i64::from_le_bytes(take(&mut rest)?);
                let _precision: [u8; 4] = take(&mut rest)?;
                self.print_as_string(|out| {
                    Time {
                        nanos,
                        digits: MAX_DIGITS,
                    }
                    .write_text(out)
                });
            }
            _ => return Err(Fault::Unknown("JSON type", kind)),
        }
        let size = body.len() - rest.len();
        self.spend(size)?;
        Ok(size)
    }

    fn literal(&mut self, code: u8) -> Result<(), Fault> {
        let text = ["null", "true", "false"]
            .get(usize::from(code))
            .ok_or(Fault::Unknown("JSON literal", code))?;
        self.print(|out| out.extend_from_slice(text.as_bytes()));
        Ok(())
    }

    fn container(&mut self, is_object: bool, body: &[u8], depth: usize) -> Result<usize, Fault> {
        if depth >= MAX_DEPTH {
            return Err(Fault::TooDeep);
        }
        let mut header = body;
        let count = u32::from_le_bytes(take(&mut header)?) as usize;
        let size = u32::from_le_bytes(take(&mut header)?) as usize;
        let body = body.get(..size).ok_or(Fault::Malformed)?;
        let from = |offset: usize| body.get(offset..).ok_or(Fault::Malformed);
        let mut keys = from(8)?;
        let key_entries = if is_object {
            count.saturating_mul(6)
        } else {
            0
        };
        let mut values = from(key_entries.saturating_add(8))?;
        self.spend((8 + key_entries).saturating_add(count.saturating_mul(5)))?;
        self.print(|out| out.push(if is_object { b'{' } else { b'[' }));
        for at in 0..count {
            if at > 0 {
                self.print(|out| out.extend_from_slice(b", "));
            }
            if is_object {
                let key = from(u32::from_le_bytes(take(&mut keys)?) as usize)?;
                let len = usize::from(u16::from_le_bytes(take(&mut keys)?));
                self.spend(len)?;
                self.string(key.get(..len).ok_or(Fault::Malformed)?);
                self.print(|out| out.extend_from_slice(b": "));
            }
            let [kind] = take(&mut values)?;
            let entry: [u8; 4] = take(&mut values)?;
            if kind == LITERAL {
                self.literal(entry[0])?;
            } else {
                self.value(kind, from(u32::from_le_bytes(entry) as usize)?, depth + 1)?;
            }
        }
        self.print(|out| out.push(if is_object { b'}' } else { b']' }));
        Ok(size)
    }

    fn string(&mut self, bytes: &[u8]) {
        match &mut self.out {
            Some(out) => write_string(bytes, out),
            None => self.survives_as_text &= str::from_utf8(bytes).is_ok(),
        }
    }
}

fn counted<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Fault> {
    let len = usize::try_from(uvarint(rest)?).map_err(|_| Fault::Malformed)?;
    rest.split_off(..len).ok_or(Fault::Malformed)
}

fn write_string(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for chunk in bytes.utf8_chunks() {
        let text = chunk.valid();
        let is_special = |c: char| c < ' ' || matches!(c, '"' | '\\' | '\u{2028}' | '\u{2029}');
        let mut start = 0;
        for (at, special) in text.char_indices().filter(|(_, c)| is_special(*c)) {
            out.extend_from_slice(&text.as_bytes()[start..at]);
            start = at + special.len_utf8();
            out.push(b'\\');
            match special {
                '"' | '\\' => out.push(special as u8),
                '\n' => out.push(b'n'),
                '\r' => out.push(b'r'),
                '\t' => out.push(b't'),
                '\u{8}' => out.push(b'b'),
                '\u{c}' => out.push(b'f'),
                _ => {
                    out.push(b'u');
                    write_hex(&(special as u16).to_be_bytes(), out);
                }
            }
        }
        out.extend_from_slice(&text.as_bytes()[start..]);
        for _ in chunk.invalid() {
            out.extend_from_slice(b"\\ufffd");
        }
    }
    out.push(b'"');
}
