//! Logs the changes of a map, and restores it as it was before an accident.

use std::collections::BTreeMap;
use std::error::Error;

use pitr_observer::metrics::Registry;
use pitr_observer::{Env, Log, Ts, open_url};
use pitr_restore_worker::{Archive, State};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::args().nth(1).unwrap_or("memory://".to_owned());
    let storage = open_url(&url)?;
    let env = Env::with_registry(&Registry::new(), 64 << 20)?;
    let ts = |second: u64| Ts::compose((1_735_732_800 + second) * 1000, 1);

    let mut log = Log::create(storage.clone(), ts(1), env).await?;
    log.commit(ts(10), [("a", Some("1")), ("b", Some("2"))])
        .await?;
    log.commit(ts(20), [("a", Some("oops")), ("b", None)])
        .await?;
    log.flush_until(ts(30)).await?;

    let archive = Archive::open(storage, Default::default()).await?;
    let state = State::at(&archive, ts(15), std::env::temp_dir()).await?;
    let mut map = BTreeMap::new();
    state
        .for_each(|key, value| map.extend([(key, value)]))
        .await?;
    assert!(map.values().eq(["1", "2"]));
    println!("{map:?} is {:?}", state.verdict().grade);
    Ok(())
}
