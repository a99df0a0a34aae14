//! The quotas of folders, users and groups.

use crate::ranges::key_of;

/// JuiceFS counts each file and folder in blocks of this size, and at least one.
const BLOCK_BYTES: u64 = 4096;

/// Space and inodes, or a change of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Space.
    pub bytes: i64,
    /// Files and folders.
    pub inodes: i64,
}

impl Usage {
    /// What one file counts as. A folder has the length 0.
    pub fn of_file(length: u64) -> Self {
        let blocks = length.div_ceil(BLOCK_BYTES).max(1);
        Usage {
            bytes: i64::try_from(blocks.saturating_mul(BLOCK_BYTES)).unwrap_or(i64::MAX),
            inodes: 1,
        }
    }

    /// Adds a multiple of another usage.
    pub fn add(&mut self, other: Usage, factor: i64) {
        self.bytes = (self.bytes).saturating_add(other.bytes.saturating_mul(factor));
        self.inodes = (self.inodes).saturating_add(other.inodes.saturating_mul(factor));
    }

    /// The smaller of each figure.
    #[must_use]
    pub fn least(self, other: Usage) -> Self {
        Usage {
            bytes: self.bytes.min(other.bytes),
            inodes: self.inodes.min(other.inodes),
        }
    }
}

/// A user or a group, which may have a quota from JuiceFS 1.4 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// By its UID.
    User(u32),
    /// By its GID.
    Group(u32),
}

impl Owner {
    /// The key of its quota. Unlike an inode, the ID is big-endian.
    pub fn quota_key(self, volume: &str) -> Vec<u8> {
        let (prefix, id) = match self {
            Owner::User(id) => (b"QU", id),
            Owner::Group(id) => (b"QG", id),
        };
        key_of(volume, &[prefix, &u64::from(id).to_be_bytes()[..]].concat()).into()
    }
}

/// The value of [`Quota::key`] and [`Owner::quota_key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// A figure that is not positive is no limit.
    pub limit: Usage,
    /// What the clients have last stored.
    pub used: Usage,
}

impl Quota {
    /// The key of the quota of a folder.
    pub fn key(volume: &str, folder: u64) -> Vec<u8> {
        key_of(volume, &[b"QD", &folder.to_le_bytes()[..]].concat()).into()
    }

    /// `None` if the value is too short.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let (numbers, _) = value.as_chunks::<8>();
        let [bytes, inodes, used_bytes, used_inodes] =
            numbers.first_chunk()?.map(i64::from_be_bytes);
        Some(Quota {
            limit: Usage { bytes, inodes },
            used: Usage {
                bytes: used_bytes,
                inodes: used_inodes,
            },
        })
    }

    /// What may be added to a usage.
    pub fn free(&self, used: Usage) -> Usage {
        let free = |limit: i64, used: i64| match limit {
            ..=0 => i64::MAX,
            _ => limit.saturating_sub(used).max(0),
        };
        Usage {
            bytes: free(self.limit.bytes, used.bytes),
            inodes: free(self.limit.inodes, used.inodes),
        }
    }

    /// The options of `juicefs quota set` that set its limits. A capacity without a unit is in GiB.
    pub fn options(&self) -> String {
        let Usage { bytes, inodes } = self.limit;
        let units = [(30, ""), (20, "M"), (10, "K")];
        let (shift, unit) = (units.into_iter())
            .find(|(shift, _)| bytes.trailing_zeros() >= *shift)
            .unwrap_or((0, "B"));
        format!(
            "--capacity {}{unit} --inodes {}",
            bytes.max(0) >> shift,
            inodes.max(0)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(numbers: [i64; 4]) -> Quota {
        Quota::parse(numbers.map(i64::to_be_bytes).as_flattened()).unwrap()
    }

    #[test]
    fn a_limit_of_zero_is_none_and_an_exceeded_one_leaves_nothing() {
        let exceeded = quota([1 << 30, 0, 2 << 30, 7]);
        let free = exceeded.free(exceeded.used);
        assert_eq!((free.bytes, free.inodes), (0, i64::MAX));
        assert_eq!(Quota::parse(&[0; 31]), None);
    }

    #[test]
    fn options_state_the_exact_limits() {
        assert_eq!(
            quota([2 << 30, 0, 0, 0]).options(),
            "--capacity 2 --inodes 0"
        );
        assert_eq!(
            quota([5 << 20, 90, 0, 0]).options(),
            "--capacity 5M --inodes 90"
        );
        assert_eq!(quota([0, 90, 0, 0]).options(), "--capacity 0 --inodes 90");
    }
}
