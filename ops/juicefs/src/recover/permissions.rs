//! Whether the user of this process could read a file in the volume. A recovery gives nobody more than a mount would have.

use std::collections::HashMap;

use pitr_failure::Failure;
use pitr_volume::acl;
use pitr_volume::keys::{Attributes, ROOT_INODE};
use rustix::process::{getegid, geteuid, getgroups};

use super::destination::Inode;
use crate::model::tree::{ExtendedAttributes, Tree};

const READ: u16 = 4;
const SEARCH: u16 = 1;
/// Tags of the entries of an ACL, in the form of Linux.
const NAMED_USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;

/// A user and all of the user's groups.
pub(super) struct User {
    uid: u32,
    groups: Vec<u32>,
}

impl User {
    pub fn current() -> Self {
        let groups = getgroups().unwrap_or_default().into_iter();
        User {
            uid: geteuid().as_raw(),
            groups: groups.chain([getegid()]).map(|gid| gid.as_raw()).collect(),
        }
    }

    pub fn may_read(&self, inode: &Inode) -> bool {
        self.may(READ, &inode.attributes, &inode.extended)
    }

    /// Whether a folder and those above it may be searched. `known`: the results so far for this point in time.
    pub async fn may_reach(
        &self,
        tree: &Tree<'_>,
        mut folder: u64,
        known: &mut HashMap<u64, bool>,
    ) -> Result<bool, Failure> {
        let (mut visited, mut is_allowed) = (Vec::new(), true);
        while self.uid != 0 && is_allowed && folder > ROOT_INODE {
            if let Some(result) = known.get(&folder) {
                is_allowed = *result;
                break;
            }
            // This also ends a loop in damaged metadata.
            known.insert(folder, true);
            visited.push(folder);
            let Some(attributes) = tree.attributes(&[folder]).await?.pop().flatten() else {
                break;
            };
            let extended = if attributes.acls[0] == 0 {
                None
            } else {
                let inodes = [(folder, attributes)];
                tree.extended_attributes(&inodes).await?.pop()
            };
            is_allowed = self.may(SEARCH, &attributes, &extended.unwrap_or_default());
            folder = attributes.parent;
        }
        known.extend(visited.into_iter().map(|folder| (folder, is_allowed)));
        Ok(is_allowed)
    }

    /// The algorithm of acl(5). With an ACL, the group bits of the mode are its mask.
    fn may(&self, wanted: u16, attributes: &Attributes, extended: &ExtendedAttributes) -> bool {
        let (mode, allows) = (attributes.mode, |bits: u16| bits & wanted != 0);
        if self.uid == 0 || self.uid == attributes.uid {
            return self.uid == 0 || allows(mode >> 6);
        }
        let list = extended
            .iter()
            .find(|(name, _)| name == acl::ATTRIBUTE_NAMES[0].as_bytes())
            .filter(|_| mode & 0o070 != 0);
        let entries = match list {
            Some((_, value)) => acl_entries(value),
            None => vec![(OWNING_GROUP, 0o7, 0)],
        };
        let mut by_groups = None;
        for (tag, bits, id) in entries {
            let is_allowed = allows(bits) && allows(mode >> 3);
            let is_member = match tag {
                NAMED_USER if id == self.uid => return is_allowed,
                OWNING_GROUP => self.groups.contains(&attributes.gid),
                NAMED_GROUP => self.groups.contains(&id),
                _ => false,
            };
            if is_member {
                by_groups = Some(is_allowed || by_groups == Some(true));
            }
        }
        by_groups.unwrap_or(allows(mode))
    }
}

/// The tag, the permissions and the id of each entry, which follow a version number.
fn acl_entries(value: &[u8]) -> Vec<(u16, u16, u32)> {
    let (entries, _) = value.get(4..).unwrap_or_default().as_chunks::<8>();
    let parse = |entry: &[u8; 8]| {
        let [tag_low, tag_high, bits, _, id @ ..] = *entry;
        let tag = u16::from_le_bytes([tag_low, tag_high]);
        (tag, u16::from(bits), u32::from_le_bytes(id))
    };
    entries.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For a file of the user 5 and the group 6.
    fn may_read(uid: u32, groups: &[u32], mode: u16, list: &[(u16, u16, u32)]) -> bool {
        let attributes = Attributes {
            mode,
            uid: 5,
            gid: 6,
            ..Attributes::parse(&[0; 71]).unwrap()
        };
        let mut value = vec![2, 0, 0, 0];
        for (tag, bits, id) in list {
            value.extend([tag.to_le_bytes(), bits.to_le_bytes()].concat());
            value.extend(id.to_le_bytes());
        }
        let mut extended = vec![(acl::ATTRIBUTE_NAMES[0].as_bytes().to_vec(), value)];
        extended.retain(|_| !list.is_empty());
        let groups = groups.to_vec();
        User { uid, groups }.may(READ, &attributes, &extended)
    }

    #[test]
    fn the_most_specific_class_of_the_mode_decides() {
        assert!(may_read(0, &[], 0o000, &[]));
        assert!(may_read(5, &[], 0o400, &[]));
        assert!(!may_read(5, &[6], 0o044, &[]));
        assert!(may_read(7, &[7, 6], 0o040, &[]));
        assert!(!may_read(7, &[6], 0o404, &[]));
        assert!(may_read(7, &[7], 0o004, &[]));
        assert!(!may_read(7, &[7], 0o440, &[]));
    }

    #[test]
    fn an_acl_grants_and_denies_within_its_mask() {
        let list = [
            (NAMED_USER, 4, 7),
            (NAMED_USER, 0, 8),
            (OWNING_GROUP, 0, u32::MAX),
            (NAMED_GROUP, 4, 9),
        ];
        assert!(may_read(7, &[], 0o640, &list));
        assert!(!may_read(7, &[], 0o610, &list));
        assert!(!may_read(8, &[9], 0o644, &list));
        assert!(!may_read(10, &[6], 0o644, &list));
        assert!(may_read(10, &[6, 9], 0o640, &list));
    }
}
