//! Runs one task for each of many slots, channels, users or nodes, with a limit on the tasks that run at a time.
//!
//! A loop that awaits one request per item takes one round trip per item. Choose its replacement by what must happen
//! when a task is slow or fails:
//!
//! | Function | A slow task | An error |
//! |---|---|---|
//! | [`map`] | delays no other task | is one of the results |
//! | [`try_map`] | delays no other task | cancels the other tasks |
//! | [`stream`] | delays the tasks beyond the limit | is one of the results, and the caller may stop |
//!
//! Tasks start in the order of their items, and results have that order too. `task` is called only when its task may
//! start, so it may send a request at once. Nothing is spawned: dropping the returned value cancels all tasks.

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, iter};
use std::convert::Infallible;

pub use futures_util::StreamExt;

/// The limit for one task per node or per local shard. It exceeds the number of both.
pub const ALL: usize = 256;

/// Runs `task` for all `items`, at most `limit` at a time, and returns all results.
pub fn map<'a, I, F>(
    items: I,
    limit: usize,
    mut task: impl FnMut(I::Item) -> F + Send + 'a,
) -> BoxFuture<'a, Vec<F::Output>>
where
    I: IntoIterator<IntoIter: Send + 'a>,
    F: Future<Output: Send + 'a> + Send + 'a,
{
    let results = try_map(items, limit, move |item| futures_util::FutureExt::map(task(item), Ok::<_, Infallible>));
    Box::pin(async move { results.await.unwrap_or_else(|never| match never {}) })
}

/// Like [`map`], but ends as soon as a task fails. The requests of canceled tasks may still take effect.
pub fn try_map<'a, I, F, T, E>(
    items: I,
    limit: usize,
    mut task: impl FnMut(I::Item) -> F + Send + 'a,
) -> BoxFuture<'a, Result<Vec<T>, E>>
where
    I: IntoIterator<IntoIter: Send + 'a>,
    F: Future<Output = Result<T, E>> + Send + 'a,
    T: Send + 'a,
    E: Send + 'a,
{
    let tasks = iter(items).enumerate().map(move |(index, item)| {
        let result = task(item);
        async move { Ok((index, result.await?)) }
    });
    let mut finished: BoxStream<'a, Result<(usize, T), E>> = tasks.buffer_unordered(limit.max(1)).boxed();
    Box::pin(async move {
        let mut results = Vec::new();
        while let Some(result) = finished.next().await {
            results.push(result?);
        }
        results.sort_unstable_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    })
}

/// Returns the results of `task` one by one. Running tasks and unread results together never exceed `limit`, which
/// bounds the memory of large results. The tasks make progress only while the caller awaits the next result.
pub fn stream<'a, I, F>(items: I, limit: usize, task: impl FnMut(I::Item) -> F + Send + 'a) -> BoxStream<'a, F::Output>
where
    I: IntoIterator<IntoIter: Send + 'a>,
    F: Future<Output: Send + 'a> + Send + 'a,
{
    iter(items).map(task).buffered(limit.max(1)).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::Mutex;
    use tokio::sync::oneshot::{Receiver, Sender, channel};
    use wukong_util::sync::lock;

    /// The requests that were sent. A finished request is `None`.
    #[derive(Default)]
    struct Requests(Mutex<Vec<Option<Sender<usize>>>>);

    impl Requests {
        fn send(&self) -> Receiver<usize> {
            let (sender, receiver) = channel();
            lock(&self.0).push(Some(sender));
            receiver
        }

        fn respond(&self, index: usize) {
            lock(&self.0)[index].take().unwrap().send(index).unwrap();
        }

        fn count(&self) -> usize {
            lock(&self.0).len()
        }
    }

    #[test]
    fn slow_task_delays_no_other_and_keeps_its_position() {
        let requests = Requests::default();
        let mut results = map(0..10, 3, |_| requests.send());
        for index in 1..10 {
            assert!(results.as_mut().now_or_never().is_none());
            assert_eq!(requests.count(), (index + 2).min(10));
            requests.respond(index);
        }
        requests.respond(0);
        let results = (0..3).find_map(|_| results.as_mut().now_or_never());
        assert_eq!(results, Some((0..10).map(Ok).collect()));
    }

    #[test]
    fn error_cancels_the_other_tasks() {
        let requests = Requests::default();
        let mut results = try_map(0..10, 3, |_| requests.send());
        assert!(results.as_mut().now_or_never().is_none());
        lock(&requests.0)[1] = None;
        assert!(results.now_or_never().unwrap().is_err());
        assert_eq!(requests.count(), 3);
        assert!(lock(&requests.0).iter().flatten().all(Sender::is_closed));
    }

    #[test]
    fn unread_results_of_a_stream_count_toward_its_limit() {
        let requests = Requests::default();
        let mut results = stream(0..10, 3, |_| requests.send());
        for index in [2, 1, 0] {
            assert!(results.next().now_or_never().is_none());
            assert_eq!(requests.count(), 3);
            requests.respond(index);
        }
        assert_eq!(results.next().now_or_never(), Some(Some(Ok(0))));
    }
}
