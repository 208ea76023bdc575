//! Machine baselines: bare TCP round trips, request parsing alone, and synced writes alone.
//!
//! They involve no Slotkeeper code, so they bound any request-response server on this machine. Both ends of a
//! round trip are counted, because they share the cores.

use std::error::Error;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::record::Recording;

type Failed = Box<dyn Error>;

const BODY: &str = r#"{"slots":1}"#;
/// As long as the answer to an allocation of one slot, with its head.
const ANSWER_BYTES: usize = 640;
const WRITE_BYTES: usize = 4096;
/// Replicas that sync on one disk.
const WRITERS: usize = 3;

/// What is tried.
#[derive(Debug, clap::Args)]
pub struct Limits {
    /// Connections that exchange, each one request at a time
    #[arg(long, default_value_t = 256)]
    clients: usize,
    /// Seconds of each part
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Folder on the disk that is tried
    #[arg(long, value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Where to write what was measured, as JSON
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

impl Limits {
    /// Tries everything and prints it.
    pub fn run(&self) -> Result<(), Failed> {
        let recording = Recording::begin("limits", self.record.as_deref(), Some(&self.folder));
        let duration = Duration::from_secs(self.seconds);
        let exchanges = exchange(self.clients, duration)?;
        let parsed = parse(duration);
        let (alone, together) = (sync(&self.folder, 1, duration)?, sync(&self.folder, WRITERS, duration)?);
        let results = json!({ "exchanges": exchanges, "parsed": parsed, "syncs_alone": alone, "syncs_of_three": together });
        println!("{}", serde_json::to_string_pretty(&results)?);
        let samples = json!({ "clients": self.clients, "seconds_of_a_part": self.seconds });
        Ok(recording.end(&samples, &results, &[])?)
    }
}

fn request() -> String {
    format!(
        "POST /v1/jobs/job-1/allocations HTTP/1.1\r\nhost: 127.0.0.1:7400\r\ncontent-type: application/json\r\n\
         idempotency-key: 00000000-0000-4000-8000-000000000000\r\ncontent-length: {}\r\n\r\n{BODY}",
        BODY.len()
    )
}

/// Requests that are sent and answered and nothing else, from `clients` connections.
fn exchange(clients: usize, duration: Duration) -> Result<Value, Failed> {
    // Two runtimes, as two processes have.
    let runtime = || tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let (serving, asking) = (runtime()?, runtime()?);
    let listener = serving.block_on(TcpListener::bind("127.0.0.1:0"))?;
    let address = listener.local_addr()?;
    serving.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer_all(stream));
        }
    });
    let (count, (cpu, began)) = (Arc::new(AtomicU64::new(0)), (cpu_time()?, Instant::now()));
    for _ in 0..clients {
        let count = Arc::clone(&count);
        asking.spawn(async move { ask(TcpStream::connect(address).await?, &count).await });
    }
    std::thread::sleep(duration);
    let (count, elapsed) = (count.load(Ordering::Relaxed), began.elapsed());
    let cpu = cpu_time()?.saturating_sub(cpu);
    asking.shutdown_background();
    serving.shutdown_background();
    Ok(json!({
        "per_second": count as f64 / elapsed.as_secs_f64(),
        "cpu_us_each": cpu.as_secs_f64() * 1e6 / count.max(1) as f64,
    }))
}

async fn answer_all(mut stream: TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (mut request, answer) = (vec![0; 4096], [b'a'; ANSWER_BYTES]);
    // A request is small and comes in one piece.
    while stream.read(&mut request).await? > 0 {
        stream.write_all(&answer).await?;
    }
    Ok(())
}

async fn ask(mut stream: TcpStream, count: &AtomicU64) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let (request, mut answer) = (request(), [0; ANSWER_BYTES]);
    loop {
        stream.write_all(request.as_bytes()).await?;
        stream.read_exact(&mut answer).await?;
        count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Processor time of all threads that live.
fn cpu_time() -> Result<Duration, Failed> {
    let mut total = 0;
    for task in std::fs::read_dir("/proc/self/task")? {
        let text = std::fs::read_to_string(task?.path().join("schedstat"))?;
        total += text.split(' ').next().unwrap_or_default().parse::<u64>()?;
    }
    Ok(Duration::from_nanos(total))
}

/// Heads and bodies that one core parses and does nothing with.
fn parse(duration: Duration) -> Value {
    let (request, began) = (request(), Instant::now());
    let mut count = 0_u64;
    while began.elapsed() < duration {
        for _ in 0..1_000 {
            let mut headers = [httparse::EMPTY_HEADER; 16];
            let mut head = httparse::Request::new(&mut headers);
            let parsed = head.parse(std::hint::black_box(request.as_bytes()));
            let length = parsed.map_or(0, |status| if status.is_complete() { status.unwrap() } else { 0 });
            let body: Option<Value> = serde_json::from_slice(&request.as_bytes()[length..]).ok();
            count += u64::from(std::hint::black_box(body).is_some());
        }
    }
    json!({ "per_second_and_core": count as f64 / began.elapsed().as_secs_f64() })
}

/// Small writes to `writers` files, each synced before the next.
fn sync(folder: &Path, writers: usize, duration: Duration) -> Result<Value, Failed> {
    let folder = tempfile::Builder::new().prefix("limits-").tempdir_in(folder)?;
    let is_over = AtomicBool::new(false);
    let took = std::thread::scope(|scope| {
        let writing: Vec<_> = (0..writers)
            .map(|number| {
                scope.spawn({
                    let (path, is_over) = (folder.path().join(number.to_string()), &is_over);
                    move || write_until(&path, is_over)
                })
            })
            .collect();
        std::thread::sleep(duration);
        is_over.store(true, Ordering::Relaxed);
        let ended = writing.into_iter().map(|writer| writer.join().expect("a writer does not panic"));
        ended.collect::<std::io::Result<Vec<_>>>()
    })?;
    let mut all = Histogram::<u64>::new(3)?;
    for took_us in took.into_iter().flatten() {
        all.record(took_us)?;
    }
    Ok(json!({
        "per_second": all.len() as f64 / duration.as_secs_f64(),
        "p50_us": all.value_at_quantile(0.5),
        "p99_us": all.value_at_quantile(0.99),
        "longest_us": all.max(),
    }))
}

fn write_until(path: &Path, is_over: &AtomicBool) -> std::io::Result<Vec<u64>> {
    let (mut file, mut took_us) = (File::create(path)?, Vec::new());
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        file.write_all(&[7; WRITE_BYTES])?;
        file.sync_data()?;
        took_us.push(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX));
    }
    Ok(took_us)
}
