//! An engine writes its archive with the library's [`Log`], and is replaced by processes that resume it. Commands and readers are those of
//! any other sequence.

use pitr_format::Ts;
use pitr_format::object_name::EMBEDDED_WRITER;
use pitr_observer::{Log, LogError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::generate::{pick, time};
use crate::source::KEYS;
use crate::steps::{Command, Harm, Reader, Time};
use crate::storage::ModelStorage;
use crate::world::{HANG, in_time};
use crate::{Counts, Invariant, Setup, Step, Violation, World};

const ROUNDS: usize = 6;

/// What happens to the writers.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// A transaction puts or deletes a key.
    Commit(u8),
    Flush,
    /// Another process resumes the log, while the previous one keeps running.
    Resume,
    /// The previous one flushes up to now, although it gets no more commits.
    FlushReplaced,
    /// The object that names the writer is harmed.
    DamageWriterId(Harm, u16),
}

/// A commit that the engine can send again.
struct Commit {
    at: Ts,
    key: &'static str,
    value: Option<Vec<u8>>,
}

struct Engine {
    world: World,
    journal: Vec<Commit>,
    log: Log,
    replaced: Option<Log>,
}

/// Runs the sequence of a seed.
pub fn run(seed: u64) -> Result<Counts, Violation> {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut engine = Engine::start();
    engine.run(&[Event::Commit(u8::MAX), Event::Flush])?;

    for _ in 0..ROUNDS {
        let harm = pick(rng, [Harm::Lost, Harm::Cut, Harm::Changed]);
        let damage = Event::DamageWriterId(harm, rng.random());
        let trouble = pick(rng, [Event::Resume, Event::Resume, Event::Flush, damage]);
        let commits = [Event::Commit(rng.random()), Event::Commit(rng.random())];
        engine.run(&[commits[0], trouble, commits[1]])?;

        // No command may remove what stops the replaced writer.
        let commands = [
            Command::MakeBase(Time::End),
            Command::TruncateUntil(time(rng)),
            Command::Compact,
            Command::VerifyData,
        ];
        engine.world.run(&[Step::Run(pick(rng, commands))])?;
        engine.run(&[Event::FlushReplaced, Event::Flush])?;

        let reader = pick(rng, [Reader::Restore, Reader::Scan, Reader::Library]);
        let reads = [Time::End, time(rng)].map(|at| Step::Read(reader, at));
        engine.world.run(&reads)?;
    }

    engine.world.run(&[Step::Gaps])?;
    Ok(engine.world.counts.take())
}

impl Engine {
    fn start() -> Self {
        let mut world = World::new(Setup::default());
        world.storage = ModelStorage::new();

        let env = world.process.writer_env();
        let creating = Box::pin(Log::create(world.shared(), world.start, env));
        let log = world.block_on(world.process.drive(creating)).unwrap();
        Engine {
            world,
            journal: Vec::new(),
            log,
            replaced: None,
        }
    }

    fn run(&mut self, events: &[Event]) -> Result<(), Violation> {
        let (runtime, process) = (self.world.runtime.clone(), self.world.process.clone());
        events.iter().try_for_each(|event| {
            let work = in_time(format!("{event:?}"), HANG, Box::pin(self.apply(*event)));
            runtime.block_on(process.drive(work))
        })
    }

    async fn apply(&mut self, event: Event) -> Result<(), Violation> {
        let ended = match event {
            Event::Commit(number) => self.commit(number).await,
            Event::Flush => self.flush().await,
            Event::Resume => Box::pin(self.resume()).await,
            Event::FlushReplaced => return self.flush_replaced().await,
            Event::DamageWriterId(harm, place) => {
                self.damage_writer_id(harm, place);
                Ok(())
            }
        };
        ended.or_else(|error| Invariant::NoFalseAlarm.violated(format!("the log fails: {error}")))
    }

    async fn commit(&mut self, number: u8) -> Result<(), LogError> {
        let (at, key) = (self.world.tick(), KEYS[usize::from(number) % KEYS.len()]);
        let value = match number / 32 {
            0 => None,
            1 => Some(at.to_string().repeat(30).into_bytes()),
            _ => Some(at.to_string().into_bytes()),
        };

        self.world.model.set(key.as_bytes(), at, value.clone());
        self.log.commit(at, [(key, value.as_ref())]).await?;
        self.journal.push(Commit { at, key, value });
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), LogError> {
        let now = self.world.tick();
        self.log.flush_until(now).await?;

        self.world.checkpoint = now;
        self.world.model.oracle.log_end = Some(now);
        Ok(())
    }

    async fn resume(&mut self) -> Result<(), LogError> {
        let (world, env) = (&self.world, self.world.process.writer_env());
        let mut log = Log::resume(world.shared(), world.checkpoint, env).await?;

        for commit in self.journal.iter().filter(|it| it.at > world.checkpoint) {
            let change = (commit.key, commit.value.as_ref());
            log.commit(commit.at, [change]).await?;
        }
        self.replaced = Some(std::mem::replace(&mut self.log, log));
        Ok(())
    }

    async fn flush_replaced(&mut self) -> Result<(), Violation> {
        let Some(replaced) = &mut self.replaced else {
            return Ok(());
        };

        let now = self.world.tick();
        if replaced.flush_until(now).await.is_ok() {
            return Invariant::RightOrRefused.violated(format!(
                "a replaced writer has flushed until {now}, without the commits of its successor"
            ));
        }
        Ok(())
    }

    /// A damaged ID stops no writer, so the replaced one has to end before.
    fn damage_writer_id(&mut self, harm: Harm, place: u16) {
        let contents = self.world.storage.contents();
        let exists = contents.objects.contains_key(EMBEDDED_WRITER);
        drop(contents);

        if exists {
            self.replaced = None;
            self.world.harm(EMBEDDED_WRITER, harm, place);
        }
    }
}
