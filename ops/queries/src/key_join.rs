//! Pairs the keys of two sorted sources. Every comparison of states, snapshots and clusters is a loop over this.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::stream::BoxStream;
use pitr_failure::Failure;

/// User keys with their values, in ascending order. A page may be empty.
pub type Pages<'a, V> = BoxStream<'a, Result<Vec<(Bytes, V)>, Failure>>;

/// A key that at least one of the sources has.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyPair<L, R> {
    /// The user key.
    pub key: Bytes,
    /// Its value in the first source.
    pub left: Option<L>,
    /// Its value in the second source.
    pub right: Option<R>,
}

/// Reads two sources in step, with one page of each in memory.
pub struct KeyJoin<'a, L, R> {
    left: Side<'a, L>,
    right: Side<'a, R>,
}

impl<'a, L, R> KeyJoin<'a, L, R> {
    /// Creates a join that has not read anything yet.
    pub fn new(left: Pages<'a, L>, right: Pages<'a, R>) -> Self {
        KeyJoin {
            left: Side::new(left),
            right: Side::new(right),
        }
    }

    /// Returns the next key, or `None` at the end of both sources.
    pub async fn next(&mut self) -> Result<Option<KeyPair<L, R>>, Failure> {
        self.fill().await?;
        Ok(self.next_in_memory())
    }

    /// Returns the key that [`KeyJoin::next`] would return.
    pub async fn peek(&mut self) -> Result<Option<Bytes>, Failure> {
        self.fill().await?;
        let firsts = self.left.first().into_iter().chain(self.right.first());
        Ok(firsts.min().cloned())
    }

    /// Returns the next keys, or none at the end of both sources.
    pub async fn next_page(&mut self) -> Result<Vec<KeyPair<L, R>>, Failure> {
        self.fill().await?;
        Ok(std::iter::from_fn(|| self.next_in_memory()).collect())
    }

    async fn fill(&mut self) -> Result<(), Failure> {
        if self.left.needs_page() || self.right.needs_page() {
            tokio::try_join!(self.left.fill(), self.right.fill())?;
        }
        Ok(())
    }

    /// A key is missing from a source only once that source has been read past it.
    fn next_in_memory(&mut self) -> Option<KeyPair<L, R>> {
        if self.left.needs_page() || self.right.needs_page() {
            return None;
        }
        let order = match (self.left.first(), self.right.first()) {
            (Some(left), Some(right)) => left.cmp(right),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let (left_key, left) = self.left.page.pop_front_if(|_| order.is_le()).unzip();
        let (right_key, right) = self.right.page.pop_front_if(|_| order.is_ge()).unzip();
        let key = left_key.or(right_key)?;
        Some(KeyPair { key, left, right })
    }
}

struct Side<'a, V> {
    /// `None` at the end.
    pages: Option<Pages<'a, V>>,
    page: VecDeque<(Bytes, V)>,
}

impl<'a, V> Side<'a, V> {
    fn new(pages: Pages<'a, V>) -> Self {
        Side {
            pages: Some(pages),
            page: VecDeque::new(),
        }
    }

    fn first(&self) -> Option<&Bytes> {
        self.page.front().map(|(key, _)| key)
    }

    fn needs_page(&self) -> bool {
        self.page.is_empty() && self.pages.is_some()
    }

    async fn fill(&mut self) -> Result<(), Failure> {
        while self.page.is_empty()
            && let Some(pages) = &mut self.pages
        {
            match pages.try_next().await? {
                Some(page) => self.page = page.into(),
                None => self.pages = None,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};
    use pitr_failure::Code;

    use super::*;

    fn pages(pages: &'static [&'static str]) -> Pages<'static, ()> {
        let page = |keys: &&str| Ok(keys.bytes().map(|key| (vec![key].into(), ())).collect());
        stream::iter(pages.iter().map(page).collect::<Vec<_>>()).boxed()
    }

    #[tokio::test]
    async fn a_key_is_missing_from_a_source_only_once_that_source_is_read_past_it() {
        let mut join = KeyJoin::new(pages(&["ab", "", "cf", "gh"]), pages(&["bcd", "e", "f"]));
        let mut seen = String::new();
        while join.peek().await.unwrap().is_some() {
            for pair in join.next_page().await.unwrap() {
                seen.push(char::from(pair.key[0]));
                seen.push(match (pair.left, pair.right) {
                    (Some(()), Some(())) => '=',
                    (Some(()), None) => '-',
                    (None, _) => '+',
                });
            }
        }
        assert_eq!(seen, "a-b=c=d+e+f=g-h-");
    }

    #[tokio::test]
    async fn a_source_that_fails_is_not_taken_for_one_that_has_ended() {
        let failure = Failure::new(Code::ArchiveDamaged, "damaged");
        let failing = pages(&["a"]).chain(stream::iter([Err(failure.clone())]));
        let mut join = KeyJoin::new(pages(&["ab"]), failing.boxed());
        assert_eq!(join.next().await.unwrap().unwrap().right, Some(()));
        assert_eq!(join.next().await, Err(failure));
    }
}
