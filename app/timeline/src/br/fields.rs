//! Reads the fields of a protobuf message in parts, because the metadata of a backup can list millions of files.

use bytes::{Buf, Bytes};
use pitr_failure::Failure;
use pitr_storage::{ObjectInfo, SharedStorage};
use prost::encoding::{WireType, decode_key, decode_varint};

const READ_BYTES: u64 = 4 << 20;
/// The key and the varint that begin a field.
const MAX_FIELD_HEADER: usize = 15;

/// The value of a field.
pub(super) enum Value {
    Number(u64),
    Message(Bytes),
}

/// Passes all numbers and the `wanted` messages to `visit`, with the number of their field. Returns false if the object is malformed, or
/// as soon as `visit` does.
pub(super) async fn read(
    storage: &SharedStorage,
    object: &ObjectInfo,
    wanted: &[u32],
    mut visit: impl FnMut(u32, Value) -> bool,
) -> Result<bool, Failure> {
    let part_at = |offset: u64| offset..object.size.min(offset + READ_BYTES);
    let (mut offset, mut buffer) = (0, Bytes::new());
    while offset < object.size {
        if buffer.len() < MAX_FIELD_HEADER && offset + (buffer.len() as u64) < object.size {
            buffer = storage.get_range(&object.path, part_at(offset)).await?;
        }
        let before = buffer.len();
        let (Ok((field, wire_type)), Ok(number)) =
            (decode_key(&mut buffer), decode_varint(&mut buffer))
        else {
            return Ok(false);
        };
        offset += (before - buffer.len()) as u64;

        let value = match wire_type {
            WireType::Varint => Value::Number(number),
            WireType::LengthDelimited if number <= object.size - offset => {
                let start = offset;
                offset += number;
                if !wanted.contains(&field) {
                    buffer.advance(number.min(buffer.len() as u64) as usize);
                    continue;
                }
                if (buffer.len() as u64) < number {
                    buffer = storage.get_range(&object.path, part_at(start)).await?;
                }
                // Entries of files and roots of indexes are far smaller than a part.
                if (buffer.len() as u64) < number {
                    return Ok(false);
                }
                Value::Message(buffer.split_to(number as usize))
            }
            _ => return Ok(false),
        };
        if !visit(field, value) {
            return Ok(false);
        }
    }
    Ok(true)
}
