//! The async runtime facade. All use of async-std and async-io goes through this module, so that
//! the runtime can be replaced in one place, and a simulation can [`inject`] its own.

// This is the only module that may use the runtime's types and functions directly.
#![allow(clippy::disallowed_types, clippy::disallowed_methods)]

use event_listener::Event;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either};
use futures::task::{ArcWake, AtomicWaker, waker_ref};
use hubbub_shared::clock;
use std::cell::Cell;
use std::future::Future;
use std::io;
use std::io::Write;
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

/// A non-blocking TCP connection.
pub type Socket = async_io::Async<TcpStream>;
/// A non-blocking listening socket.
pub type Acceptor = async_io::Async<TcpListener>;
/// A non-blocking UDP socket.
pub type DatagramSocket = async_io::Async<UdpSocket>;

/// A fair mutex that may be held across an `await`.
pub type Mutex<T> = async_std::sync::Mutex<T>;

/// A future that resolves to its deadline once that has passed.
pub type BoxTimer = Pin<Box<dyn Future<Output = Instant> + Send + Sync>>;

/// A replacement for the executor, the timers and the threads. It does not replace sockets.
pub trait Runtime: Sync {
    /// Starts a detached task.
    fn spawn(&self, future: BoxFuture<'static, ()>);
    /// Starts a task that would otherwise have a thread of its own.
    fn spawn_thread(&self, future: BoxFuture<'static, ()>);
    /// Runs `work` in place of the blocking pool. The future completes after the work.
    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()>;
    /// Creates a timer. It must yield to other tasks even if `deadline` has passed.
    fn timer(&self, deadline: Instant) -> BoxTimer;
}

thread_local! {
    static INJECTED: Cell<Option<&'static dyn Runtime>> = const { Cell::new(None) };
}

/// Makes this module use `runtime` for all later calls on the current thread.
pub fn inject(runtime: &'static dyn Runtime) {
    INJECTED.set(Some(runtime));
}

/// Starts async-io's thread, which drives the reactor whenever the executor has not for 50 µs. Call
/// this before creating a socket or a timer.
///
/// On Linux, the thread gets a longer timer slack (see prctl(2)), which prolongs its sleeps.
/// Otherwise it keeps the reactor throughout a burst, and preempts the executor for every few events.
/// A slack of 1 ms would show in the tail latency.
pub fn start_reactor() {
    #[cfg(target_os = "linux")]
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let _ = rustix::thread::set_current_timer_slack(300_000.try_into().ok());
            // This spawns the thread, which inherits the slack.
            async_io::block_on(async {});
        });
    });
}

/// Starts the executor with `threads` worker threads.
///
/// Has no effect once a task has been spawned.
pub fn init(threads: usize) {
    let config = async_global_executor::GlobalExecutorConfig::default()
        // The executor reads its thread count from this environment variable. An empty name matches
        // no variable, so `threads` always applies.
        .with_env_var("")
        .with_min_threads(threads)
        .with_thread_name_fn(|| "async-std/runtime".to_owned());
    async_global_executor::init_with_config(config);
    LazyLock::force(&FIRST_TICK);
}

/// Starts a detached task.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    // The runtime's task code is large. Boxing compiles it once instead of once per future type.
    let future: BoxFuture<'static, ()> = Box::pin(future);
    match INJECTED.get() {
        Some(runtime) => runtime.spawn(future),
        // Dropping the handle detaches the task.
        None => drop(async_std::task::spawn(future)),
    }
}

/// Runs a future that may block on a thread of its own, optionally with a nice value (see
/// sched(7)). Returns a receiver for its output, which is canceled if the future panics.
///
/// # Errors
///
/// Fails if the system cannot create a thread.
pub fn spawn_thread<T: Send + 'static>(
    name: &'static str,
    niceness: Option<i32>,
    future: impl Future<Output = T> + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, output) = oneshot::channel();
    let future = Box::pin(async move { drop(sender.send(future.await)) });
    if let Some(runtime) = INJECTED.get() {
        runtime.spawn_thread(future);
        return Ok(output);
    }

    // Use the stack size of a main thread, because the template parser recurses deeply.
    let thread = std::thread::Builder::new().stack_size(8 << 20);
    thread.name(name.to_owned()).spawn(move || {
        // On Linux this sets the priority of this thread only, but elsewhere that of the process.
        if cfg!(target_os = "linux")
            && let Some(niceness) = niceness
            && let Err(error) = rustix::process::setpriority_process(None, niceness)
        {
            log::debug!(error:%; "cannot lower the priority of a {name} thread");
        }
        futures::executor::block_on(future);
    })?;
    Ok(output)
}

/// Runs a future on the executor and blocks until it completes.
///
/// The future is spawned rather than polled here. Otherwise the calling thread would drive the
/// reactor and have to hand every readiness event to another thread.
pub fn run<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> T {
    futures::executor::block_on(async_std::task::spawn(future))
}

/// Opens a TCP connection.
pub async fn connect(addr: SocketAddr) -> io::Result<Socket> {
    Socket::connect(addr).await
}

/// Resolves a host and port.
pub async fn resolve(host_and_port: String) -> io::Result<Vec<SocketAddr>> {
    unblock(move || host_and_port.to_socket_addrs().map(Iterator::collect)).await
}

/// Runs `work` on the blocking pool.
pub async fn unblock<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let Some(runtime) = INJECTED.get() else {
        return async_std::task::spawn_blocking(work).await;
    };
    let (sender, output) = oneshot::channel();
    let work = Box::new(|| drop(sender.send(work())));
    runtime.unblock(work).await;
    output.await.expect("the runtime has run the work")
}

/// Like [`unblock`], but on a new thread with a small stack. Work that may hang for long thus keeps
/// no other work waiting for the pool.
///
/// # Errors
///
/// Fails if the system cannot create a thread, or if `work` panics.
pub async fn unblock_alone<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    if INJECTED.get().is_some() {
        return Ok(unblock(work).await);
    }
    let (sender, output) = oneshot::channel();
    let thread = std::thread::Builder::new().stack_size(512 << 10);
    thread
        .name(name.to_owned())
        .spawn(|| drop(sender.send(work())))?;
    output.await.map_err(io::Error::other)
}

/// Drops a large value on the blocking pool.
pub fn drop_in_background(value: impl Send + 'static) {
    drop(async_std::task::spawn_blocking(|| drop(value)));
}

/// Waits for `duration` on the monotonic clock.
pub async fn sleep(duration: Duration) {
    match clock::now().checked_add(duration) {
        Some(deadline) => timer(deadline).await,
        None => std::future::pending().await,
    };
}

/// Returns the deadline for work that recurs every `interval`, which is a whole number of seconds.
///
/// The deadline is up to a second early, so that all periodic work shares one wake-up per second
/// (*timer coalescing*).
pub fn next_tick(interval: Duration) -> Instant {
    if INJECTED.get().is_some() {
        return clock::now() + interval;
    }
    *FIRST_TICK + Duration::from_secs(clock::since(*FIRST_TICK).as_secs()) + interval
}

/// Waits until the [`next_tick`].
pub async fn tick(interval: Duration) {
    timer(next_tick(interval)).await;
}

/// Yields to all ready tasks, including those with pending I/O events.
///
/// Waits on a socket that is always readable, which takes one iteration of the reactor. A plain
/// yield only runs tasks that are already awake, and a zero-length timer does not yield at all.
pub async fn yield_now() {
    type Pair = (async_io::Async<UnixStream>, UnixStream);
    static ALWAYS_READABLE: OnceLock<Option<Pair>> = OnceLock::new();
    if INJECTED.get().is_some() {
        return sleep(Duration::ZERO).await;
    }

    let pair = ALWAYS_READABLE.get_or_init(|| {
        let (reader, mut writer) = UnixStream::pair().ok()?;
        writer.write_all(&[0]).ok()?;
        Some((async_io::Async::new(reader).ok()?, writer))
    });
    match pair {
        Some((readable, _)) => drop(readable.readable().await),
        None => async_std::task::yield_now().await,
    }
}

/// Waits until the caller may run the next slice of a long computation. A slice should take about a
/// millisecond.
///
/// All long-running tasks wait in one queue, which periodically pauses so that ordinary tasks can
/// run. The delay for ordinary tasks is therefore bounded, no matter how many long-running tasks
/// there are.
pub async fn acquire_time_slice() {
    /// How long slices may run back to back, delaying all other tasks.
    const YIELD_INTERVAL: Duration = Duration::from_millis(5);
    static LAST_YIELD: LazyLock<Mutex<Instant>> = LazyLock::new(|| Mutex::new(clock::now()));
    if INJECTED.get().is_some() {
        return yield_now().await;
    }

    let mut last_yield = LAST_YIELD.lock().await;
    if clock::since(*last_yield) >= YIELD_INTERVAL {
        yield_now().await;
        *last_yield = clock::now();
    }
}

/// Waits for a [`Socket`] to become readable.
///
/// async-io ignores an event from a reactor iteration that began before the socket was polled, and
/// waits for the next iteration. That affects every event while its own thread drives the reactor,
/// as after a pause. Here any event counts, at the price of a rare read that would block.
#[derive(Default)]
pub struct ReadWaiter(Arc<ReadEvent>);

#[derive(Default)]
struct ReadEvent {
    has_occurred: AtomicBool,
    task: AtomicWaker,
}

impl ArcWake for ReadEvent {
    fn wake_by_ref(event: &Arc<Self>) {
        event.has_occurred.store(true, Ordering::Release);
        event.task.wake();
    }
}

impl ReadWaiter {
    /// Returns `Poll::Ready` if the reactor has reported `socket` as readable or failed since the
    /// last time. A loop of polls and reads therefore yields to other tasks after each read. Only
    /// the most recent caller is woken.
    pub fn poll(&self, socket: &Socket, context: &Context<'_>) -> Poll<()> {
        self.0.task.register(context.waker());
        if self.0.has_occurred.swap(false, Ordering::Acquire) {
            return Poll::Ready(());
        }
        // async-io's `Ready` is for an event that `has_occurred` reports. The next poll rearms it.
        let waker = waker_ref(&self.0);
        while ready!(socket.poll_readable(&mut Context::from_waker(&waker))).is_ok() {}
        Poll::Ready(())
    }
}

/// A timer for a deadline that changes frequently.
///
/// Arming a timer allocates and may wake the reactor, so the inner timer is re-armed as rarely as
/// possible. If the deadline moves later, the timer is left to fire early and is re-armed then. If the
/// deadline moves earlier, it is re-armed immediately.
#[derive(Default)]
pub struct LazyTimer(Option<Box<(Instant, TimerFuture)>>);

impl LazyTimer {
    /// Returns `Poll::Ready` once `deadline` has passed. `None` disarms the timer.
    pub fn poll(&mut self, deadline: Option<Instant>, context: &mut Context<'_>) -> Poll<()> {
        let Some(deadline) = deadline else {
            self.0 = None;
            return Poll::Pending;
        };
        loop {
            self.0.take_if(|armed| armed.0 > deadline);
            let (at, timer) = &mut **self
                .0
                .get_or_insert_with(|| Box::new((deadline, timer(deadline))));
            ready!(Pin::new(timer).poll(context));
            let is_due = *at == deadline;
            self.0 = None;
            if is_due {
                return Poll::Ready(());
            }
        }
    }
}

/// Awaits `future`, or returns `None` if `deadline` passes first.
pub async fn timeout_at<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    let future = std::pin::pin!(future);
    match futures::future::select(future, timer(deadline)).await {
        Either::Left((value, _)) => Some(value),
        Either::Right(_) => None,
    }
}

type TimerFuture = Either<async_io::Timer, BoxTimer>;

/// Creates a timer, which waits for the last tick before `deadline`, and then for the remainder.
///
/// Most timers are timeouts, and are dropped before that tick. They thus never reach the reactor,
/// where adding a timer costs an iteration, and any pending one two system calls in each.
fn timer(deadline: Instant) -> TimerFuture {
    if let Some(runtime) = INJECTED.get() {
        return Either::Right(runtime.timer(deadline));
    }
    let second = deadline.saturating_duration_since(*FIRST_TICK).as_secs();
    let tick = *FIRST_TICK + Duration::from_secs(second);
    if tick <= clock::now() {
        return Either::Left(async_io::Timer::at(deadline));
    }
    Either::Right(Box::pin(async move {
        await_tick(second).await;
        if deadline > tick {
            async_io::Timer::at(deadline).await;
        }
        deadline
    }))
}

/// A hashed timing wheel (Varghese and Lauck, 1987) with a slot for each second. A slot is notified
/// at every second after [`FIRST_TICK`] that maps to it.
static WHEEL: [Event; 64] = [const { Event::new() }; 64];
/// Starts the thread that turns the [`WHEEL`]. The reactor's timers would cost a dozen wake-ups per
/// tick, because async-io's own thread polls with a backoff after each.
static FIRST_TICK: LazyLock<Instant> = LazyLock::new(|| {
    let run = || {
        for second in 1..u64::MAX {
            std::thread::sleep(time_to_tick(second));
            slot(second).notify(usize::MAX);
        }
    };
    let thread = std::thread::Builder::new().name("tick".to_owned());
    thread.spawn(run).expect("failed to spawn a thread");
    clock::now()
});

fn slot(second: u64) -> &'static Event {
    &WHEEL[second as usize % WHEEL.len()]
}

/// Returns the time until `second` after [`FIRST_TICK`], or zero if that has passed.
fn time_to_tick(second: u64) -> Duration {
    Duration::from_secs(second).saturating_sub(clock::since(*FIRST_TICK))
}

async fn await_tick(second: u64) {
    loop {
        let turned = slot(second).listen();
        if time_to_tick(second).is_zero() {
            return;
        }
        turned.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use std::future::poll_fn;

    /// Without an executor, async-io's own thread drives the reactor.
    #[test]
    fn readable_socket_yields_after_each_event() -> io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mut peer = TcpStream::connect(listener.local_addr()?)?;
        let socket = Socket::new(listener.accept()?.0)?;
        peer.write_all(b"never read")?;

        let waiter = ReadWaiter::default();
        for _ in 0..20 {
            let mut polls = 0;
            block_on(poll_fn(|context| {
                polls += 1;
                waiter.poll(&socket, context)
            }));
            assert!(polls > 1, "the socket was ready without a new event");
            // Lets the reactor report the socket again, if it has wrongly been rearmed.
            block_on(yield_now());
        }
        Ok(())
    }

    #[test]
    fn timer_continues_from_the_wheel_to_its_deadline() {
        let deadline = next_tick(Duration::from_secs(1)) + Duration::from_millis(20);
        block_on(timer(deadline));
        assert!(clock::now() >= deadline);
    }
}
