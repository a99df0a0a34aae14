//! Reads the regions that have a peer on a store from PD's HTTP API. Its gRPC calls have no such filter.

use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use pitr_cluster::pd::Region;
use pitr_cluster::regions::{ListError, StoreRegionList, StoreRegionsFn};
use pitr_proto::metapb;
use pitr_tikv::cluster::{Cluster, pages};
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::Capture;

/// All sidecars start a task at once, and PD builds each answer in memory. So each waits this long for every store with a smaller ID.
const START_DELAY_PER_STORE: Duration = Duration::from_millis(100);
/// The most that is read for one region, which normally takes about 550 bytes. It bounds the memory of the parser.
const MAX_ENTRY_BYTES: usize = 1 << 20;

/// The source for the trackers of one task.
pub(super) struct StoreRegions {
    cluster: Cluster,
    not_before: Instant,
    /// Held during a request, so that PD builds only one answer at a time for this task.
    running: Mutex<()>,
    is_task_large: AtomicBool,
}

impl StoreRegions {
    pub fn new(capture: &Capture) -> Arc<Self> {
        let stores = capture.seat.stores();
        let earlier = stores
            .iter()
            .filter(|store| store.store_id < capture.store.id)
            .count();

        Arc::new(StoreRegions {
            cluster: capture.cluster.clone(),
            not_before: Instant::now() + START_DELAY_PER_STORE * earlier as u32,
            running: Mutex::new(()),
            is_task_large: AtomicBool::new(false),
        })
    }

    pub fn for_tracker(self: &Arc<Self>) -> StoreRegionsFn {
        let shared = self.clone();
        Arc::new(move |list: StoreRegionList| {
            shared.is_task_large.store(true, Ordering::Relaxed);
            let source = shared.clone();
            async move { source.read(list).await }.boxed()
        })
    }

    /// Whether a tracker has asked for regions, which it does only for a large task.
    pub fn is_task_large(&self) -> bool {
        self.is_task_large.load(Ordering::Relaxed)
    }

    /// Adds the regions of the list's store to it.
    pub async fn read(&self, list: StoreRegionList) -> Result<StoreRegionList, ListError> {
        sleep_until(self.not_before).await;
        let _running = self.running.lock().await;

        let path = format!("/pd/api/v1/regions/store/{}", list.store_id);
        let failed = |why: String| format!("cannot read {path} from PD: {why}");
        pages::region_list(&self.cluster, &path, move |page| parse(page, list))
            .await
            .map_err(|error| match error {
                ListError::Unsupported(why) => ListError::Unsupported(failed(why)),
                ListError::Transient(why) => ListError::Transient(failed(why)),
            })
    }
}

/// The keys have no default: an empty one would extend the region to the end of the key space.
#[derive(Deserialize)]
struct RegionEntry {
    id: u64,
    start_key: String,
    end_key: String,
    epoch: EpochEntry,
    peers: Vec<PeerEntry>,
    /// PD sends a peer without an ID if it knows no leader.
    leader: Option<PeerEntry>,
}

/// PD omits numbers that are zero.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EpochEntry {
    conf_ver: u64,
    version: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PeerEntry {
    id: u64,
    store_id: u64,
    role: i32,
    is_witness: bool,
}

impl PeerEntry {
    fn into_peer(self) -> metapb::Peer {
        metapb::Peer {
            id: self.id,
            store_id: self.store_id,
            role: self.role,
            is_witness: self.is_witness,
        }
    }
}

impl RegionEntry {
    fn into_region(self) -> Result<Region, String> {
        let id = self.id;
        let decode = |key: &str| {
            hex::decode(key).map_err(|error| format!("region {id} has an invalid key: {error}"))
        };

        let meta = metapb::Region {
            id,
            start_key: decode(&self.start_key)?.into(),
            end_key: decode(&self.end_key)?.into(),
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver: self.epoch.conf_ver,
                version: self.epoch.version,
            }),
            peers: self.peers.into_iter().map(PeerEntry::into_peer).collect(),
            ..Default::default()
        };
        Ok(Region::new(meta, self.leader.map(PeerEntry::into_peer)))
    }
}

/// Fails once `remaining` is used up.
struct LimitedReader<'a> {
    page: &'a mut dyn Read,
    remaining: &'a Cell<usize>,
}

impl Read for LimitedReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.page.read(buffer)?;
        let remaining = self.remaining.get().checked_sub(count);
        let too_large = || io::Error::other(format!("an entry exceeds {MAX_ENTRY_BYTES} bytes"));
        self.remaining.set(remaining.ok_or_else(too_large)?);
        Ok(count)
    }
}

/// Visits the page, and adds each element of its `regions` to a list.
struct PageVisitor<'a>(RegionsVisitor<'a>);

struct RegionsVisitor<'a> {
    list: &'a mut StoreRegionList,
    /// That of the [`LimitedReader`].
    remaining: &'a Cell<usize>,
}

impl<'de> Visitor<'de> for PageVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object with regions")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let mut unread = Some(self.0);
        while let Some(name) = fields.next_key::<String>()? {
            if let Some(regions) = unread.take_if(|_| name == "regions") {
                fields.next_value_seed(regions)?;
            } else {
                fields.next_value::<IgnoredAny>()?;
            }
        }
        match unread {
            Some(_) => Err(de::Error::missing_field("regions")),
            None => Ok(()),
        }
    }
}

impl<'de> DeserializeSeed<'de> for RegionsVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for RegionsVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of regions")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while let Some(entry) = entries.next_element::<RegionEntry>()? {
            let region = entry.into_region();
            self.list
                .add(region.map_err(<A::Error as de::Error>::custom)?);
            self.remaining.set(MAX_ENTRY_BYTES);
        }
        Ok(())
    }
}

/// Holds one entry of the page at a time.
fn parse(page: &mut dyn Read, mut list: StoreRegionList) -> Result<StoreRegionList, ListError> {
    let remaining = &Cell::new(MAX_ENTRY_BYTES);
    let reader = BufReader::new(LimitedReader { page, remaining });
    let mut json = serde_json::Deserializer::from_reader(reader);
    let visitor = PageVisitor(RegionsVisitor {
        list: &mut list,
        remaining,
    });

    let parsed = Deserializer::deserialize_map(&mut json, visitor);
    match parsed.and_then(|()| json.end()) {
        Ok(()) => Ok(list),
        Err(error) if error.is_io() || error.is_eof() => Err(ListError::Transient(format!(
            "the response is incomplete: {error}"
        ))),
        Err(error) => Err(ListError::Unsupported(format!(
            "the response is not a list of regions: {error}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::EncodedRange;

    use super::*;

    const PAGE: &str = r#"{"count":2,"regions":[
        {"id":4,"start_key":"","end_key":"6D00000000000000F8","epoch":{"conf_ver":5,"version":2},
         "peers":[{"role_name":"Voter","id":5,"store_id":1},{"role_name":"Learner","is_learner":true,"id":6,"store_id":2,"role":1}],
         "leader":{"role_name":"Voter","id":5,"store_id":1},"cpu_usage":0,"approximate_size":1},
        {"id":7,"start_key":"6D00000000000000F8","end_key":"","epoch":{"version":2},
         "peers":[{"role_name":"Voter","id":8,"store_id":1}],"leader":{"role_name":""}}]}"#;

    fn of_store(store_id: u64, mut page: impl Read) -> Result<StoreRegionList, ListError> {
        let wanted = vec![EncodedRange::ALL];
        parse(&mut page, StoreRegionList::new(store_id, wanted.into()))
    }

    #[test]
    fn a_list_has_the_bounds_epochs_and_leaders_of_its_regions() {
        let regions = of_store(1, PAGE.as_bytes()).unwrap().regions;
        let middle = b"m\0\0\0\0\0\0\0\xF8".to_vec();

        assert_eq!(regions[0].range(), EncodedRange::new("", middle.clone()));
        assert_eq!(regions[0].meta.region_epoch.unwrap().conf_ver, 5);
        assert_eq!((regions[0].version(), regions[0].leader_store()), (2, 1));
        assert_eq!(regions[0].meta.peers[1].role, 1);
        assert_eq!(regions[1].range(), EncodedRange::new(middle, ""));
        assert_eq!(regions[1].leader, None);
    }

    #[test]
    fn a_truncated_list_is_a_transient_error() {
        for length in 0..PAGE.len() {
            let result = of_store(1, &PAGE.as_bytes()[..length]);
            assert!(matches!(result, Err(ListError::Transient(_))), "{length}");
        }
    }

    #[test]
    fn a_page_of_another_form_is_unsupported() {
        for page in [
            "{}",
            "<html>",
            PAGE.replace("6D00000000000000F8", "?").as_str(),
            PAGE.replace("end_key", "end").as_str(),
            PAGE.replace("epoch", "other").as_str(),
        ] {
            let result = of_store(1, page.as_bytes());
            assert!(matches!(result, Err(ListError::Unsupported(_))), "{page}");
        }
    }

    #[test]
    fn only_the_size_of_an_entry_is_limited() {
        let padding = " ".repeat(MAX_ENTRY_BYTES * 2 / 3);
        let page = PAGE.replace("\"epoch\"", &format!("{padding}\"epoch\""));
        assert_eq!(of_store(1, page.as_bytes()).unwrap().received, 2);

        let start = br#"{"regions":[{"start_key":""#;
        let endless = Read::chain(&start[..], io::repeat(b'0'));
        let error = of_store(1, endless).unwrap_err();
        assert!(error.to_string().contains("exceeds"), "{error}");
    }
}
