//! Access control lists. JuiceFS stores each list once, and attributes refer to it by an id. Layout: juicedata/juicefs `pkg/acl/acl.go`.

use bytes::{Buf, BufMut};

use crate::ranges::key_of;

/// The extended attributes in which Linux has the lists of [`crate::keys::Attributes::acls`].
pub const ATTRIBUTE_NAMES: [&str; 2] = ["system.posix_acl_access", "system.posix_acl_default"];

const LINUX_VERSION: u32 = 2;
const NO_MASK: u16 = u16::MAX;
const NO_ID: u32 = u32::MAX;

/// The key of a list.
pub fn key(volume: &str, id: u32) -> Vec<u8> {
    key_of(volume, &[b"R", &id.to_be_bytes()[..]].concat()).into()
}

/// Converts a stored list into the value of its extended attribute; `None` if it is damaged.
pub fn to_attribute(mut stored: &[u8]) -> Option<Vec<u8>> {
    let mut permissions = || stored.try_get_u16().ok();
    let (owner, group) = (permissions()?, permissions()?);
    let (mask, other) = (permissions()?, permissions()?);
    let mut value = LINUX_VERSION.to_le_bytes().to_vec();
    let mut add = |tag: u16, permissions: u16, id: u32| {
        value.put_u16_le(tag);
        value.put_u16_le(permissions);
        value.put_u32_le(id);
    };
    // The owner is followed by named users, and the group by named groups.
    for (own_tag, own, named_tag) in [(0x01, owner, 0x02), (0x04, group, 0x08)] {
        add(own_tag, own, NO_ID);
        for _ in 0..stored.try_get_u32().ok()? {
            let id = stored.try_get_u32().ok()?;
            add(named_tag, stored.try_get_u16().ok()?, id);
        }
    }
    if mask != NO_MASK {
        add(0x10, mask, NO_ID);
    }
    add(0x20, other, NO_ID);
    Some(value)
}
