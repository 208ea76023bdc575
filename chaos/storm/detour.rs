//! Lossless link faults: delay, jitter, reordering and duplication.
//!
//! During the fault, one server's packets pass through two TAP devices and a relay in this process. Its IP
//! and MAC addresses stay the same, so connections survive. `Ok` means that the effect was observed and the
//! links were restored.

use std::ops::Range;
use std::time::{Duration, Instant};

use rand::RngExt;
use tokio::net::TcpStream;

use super::faults::{Evidence, Scene};
use super::late::{Seen, Weather};
use super::network::{Network, batch_here, run_here};
use super::relay::{Ends, Relay, Scope, Tap};
use crate::cluster::SETTLE;

/// A round trip between two servers when all links are slow.
pub const SLOW_ROUND_TRIP: Duration = Duration::from_millis(320);
/// The timeout of a connection that measures the round trip.
const MEASURE: Duration = Duration::from_secs(10);
/// Frames that must have been late, overtaken or doubled before the fault may end.
const LATE_MIN: u64 = 20;
const OVERTAKEN_MIN: u64 = 5;
const DOUBLED_MIN: u64 = 2;

/// A server whose packets pass through the relay.
pub struct Detour {
    number: usize,
    relay: Relay,
    /// Links and addresses before.
    before: String,
}

/// The duration of reordering and duplication.
const HOLD_MS: Range<u64> = 1_500..4_000;
/// The duration of a delay. It exceeds the allowed outage, to detect a slow leader that is never replaced.
const HOLD_LATE_MS: Range<u64> = 5_500..8_000;

impl Scene {
    /// Delays one server's packets by 10 to 500 ms, with jitter but in order.
    pub(super) async fn delay(&mut self, victim: usize) -> Evidence {
        // Short delays as often as long ones.
        let (least, most) = if self.random.random() { (10, 50) } else { (50, 500) };
        let delay = Duration::from_millis(self.random.random_range(least..=most));
        let jitter = delay.mul_f64(self.random.random_range(0.1..=0.5));
        let weather = Weather { delay, jitter, in_order: true, doubled_percent: 0 };
        self.weather(victim, weather, HOLD_LATE_MS, |seen| seen.delayed >= LATE_MIN).await
    }

    /// Delays the packets of all servers, which must then replace the leader.
    pub(super) async fn slow_links(&mut self, leader: usize) -> Evidence {
        let detours = self.network.slow_links(&self.cluster.running(), Scope::All).await?;
        let election = self.demand_successor(leader).await;

        let delayed: u64 = detours.iter().map(|detour| detour.relay.seen().delayed).sum();
        self.network.restore_links(detours).await?;
        if delayed < LATE_MIN {
            return Err(format!("only {delayed} frames were late"));
        }
        Ok(format!("{delayed} frames were late; {}", election?))
    }

    /// Packets from and to one server overtake each other.
    pub(super) async fn reorder(&mut self, victim: usize) -> Evidence {
        let delay = Duration::from_millis(self.random.random_range(5..=50));
        let weather = Weather { delay, jitter: delay, in_order: false, doubled_percent: 0 };
        self.weather(victim, weather, HOLD_MS, |seen| seen.overtaken >= OVERTAKEN_MIN).await
    }

    /// Duplicates 1 to 50% of one server's packets, up to 40 ms after the original.
    pub(super) async fn duplicate(&mut self, victim: usize) -> Evidence {
        let delay = Duration::from_millis(self.random.random_range(1..=20));
        let doubled_percent = self.random.random_range(1..=50);
        let weather = Weather { delay, jitter: delay, in_order: true, doubled_percent };
        self.weather(victim, weather, HOLD_MS, |seen| seen.doubled >= DOUBLED_MIN).await
    }

    async fn weather(
        &mut self,
        victim: usize,
        weather: Weather,
        hold_ms: Range<u64>,
        bites: impl Fn(&Seen) -> bool,
    ) -> Evidence {
        let seed = self.random.random();
        let hold = Duration::from_millis(self.random.random_range(hold_ms));
        let trip_before = self.network.round_trip(victim).await?;
        let mut detour = self.network.divert(victim, weather, Scope::All, seed).await?;
        tokio::time::sleep(hold).await;
        let trip = self.network.round_trip(victim).await?;
        let is_bitten = tokio::time::timeout(SETTLE, detour.relay.wait_for(bites)).await.unwrap_or(false);
        let seen = detour.relay.seen();
        self.network.straighten(detour).await?;
        let account = format!(
            "{weather:?} at {victim}: {seen:?}; a round trip took {trip_before:.1?} before and {trip:.1?} meanwhile"
        );
        if is_bitten && trip >= 2 * weather.least() {
            Ok(account)
        } else {
            Err(format!("it was not seen: {account}"))
        }
    }
}

impl Network {
    /// Gives these servers a round trip of `SLOW_ROUND_TRIP` to each other.
    pub async fn slow_links(&self, servers: &[usize], scope: Scope) -> Result<Vec<Detour>, String> {
        // A round trip passes two relays twice.
        let delay = SLOW_ROUND_TRIP / 4;
        let weather = Weather { delay, jitter: Duration::ZERO, in_order: true, doubled_percent: 0 };
        let mut detours = Vec::new();
        for server in servers {
            // This weather leaves nothing to chance, so the seed does not matter.
            detours.push(self.divert(*server, weather, scope, 0).await?);
        }
        Ok(detours)
    }

    pub async fn restore_links(&self, detours: Vec<Detour>) -> Result<(), String> {
        // Each detour restores the links that it found.
        for detour in detours.into_iter().rev() {
            self.straighten(detour).await?;
        }
        Ok(())
    }

    /// Sends what server `number` sends and receives over a relay. The process must be in the namespace of
    /// the clients.
    async fn divert(
        &self,
        number: usize,
        weather: Weather,
        scope: Scope,
        seed: u64,
    ) -> Result<Detour, String> {
        let before = self.links(number).await?;
        let link = self.run(number, &["ip", "-brief", "link", "show", "eth0"], "").await?;
        let hardware = link.split_whitespace().nth(2).ok_or_else(|| format!("no address in `{link}`"))?;
        let (near, far) = (format!("late{}", number + 1), format!("far{}", number + 1));
        let create = |name: &str| Tap::create(name).map_err(|error| format!("no TAP device: {error}"));
        let ends = Ends { others: create(&near)?, server: create(&far)? };
        let namespace = &self.hosts[number].namespace;
        batch_here(&format!("link set {near} up\nlink set {far} netns {namespace} name late0\n")).await?;
        // Both have the address for a moment, so that it is never absent.
        let address = self.address(number);
        let mut script = format!(
            "link set late0 address {hardware}\naddress add {address}/24 dev late0\nlink set late0 up\n"
        );
        for (neighbour, hardware) in self.neighbours(number).await? {
            script += &format!("neighbour replace {neighbour} lladdr {hardware} dev late0 nud stale\n");
        }
        self.run(number, &["ip", "-batch", "-"], &script).await?;
        let relay = Relay::start(ends, weather, scope, seed).map_err(|error| format!("no relay: {error}"))?;
        batch_here(&format!("link set server{} nomaster\nlink set {near} master bridge0\n", number + 1))
            .await?;
        self.run(number, &["ip", "link", "set", "eth0", "down"], "").await?;
        Ok(Detour { number, relay, before })
    }

    /// Ends a detour, and waits until everything is as before.
    async fn straighten(&self, detour: Detour) -> Result<(), String> {
        let Detour { number, relay, before } = detour;
        let ends = relay.finish().await?;
        let near = format!("late{}", number + 1);
        batch_here(&format!("link set {near} nomaster\nlink set server{} master bridge0\n", number + 1))
            .await?;
        self.run(number, &["ip", "link", "set", "eth0", "up"], "").await?;
        drop(ends);
        let deadline = Instant::now() + SETTLE;
        loop {
            let now = self.links(number).await?;
            if now == before {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!("the link of server {number} was `{before}` and is `{now}`"));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// The devices, addresses and routes of server `number`, and the bridge's ports.
    async fn links(&self, number: usize) -> Result<String, String> {
        let mut text = run_here(&["ip", "-brief", "link", "show", "master", "bridge0"], "").await?;
        for command in [["-brief", "link"], ["-4", "address"], ["-4", "route"]] {
            text += &self.run(number, &["ip", command[0], command[1], "show"], "").await?;
        }
        Ok(text)
    }

    /// The ARP entries of server `number`. Copying them avoids ARP requests over the slow link.
    async fn neighbours(&self, number: usize) -> Result<Vec<(String, String)>, String> {
        let text = self.run(number, &["ip", "-4", "neighbour", "show", "dev", "eth0"], "").await?;
        let known = text.lines().filter_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let at = words.iter().position(|word| *word == "lladdr")?;
            Some(((*words.first()?).to_owned(), (*words.get(at + 1)?).to_owned()))
        });
        Ok(known.collect())
    }

    /// The shortest of three round trips between the clients and server `number`.
    async fn round_trip(&self, number: usize) -> Result<Duration, String> {
        let address = format!("{}:7400", self.address(number));
        let mut shortest = MEASURE;
        for _ in 0..3 {
            let began = Instant::now();
            let connection = tokio::time::timeout(MEASURE, TcpStream::connect(&address)).await;
            connection
                .map_err(|_| format!("no connection to {address} within {MEASURE:?}"))?
                .map_err(|error| format!("no connection to {address}: {error}"))?;
            shortest = shortest.min(began.elapsed());
        }
        Ok(shortest)
    }
}
