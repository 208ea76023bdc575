//! The CSV files of Alibaba's GPU cluster trace ("openb"): a list of pods and a list of nodes.

use csv::{ReaderBuilder, StringRecord, Trim};
use slotkeeper_state::{Constraint, Device, DeviceDemand, LabelOperator, Labels, Name, QueueName, limits};

use super::{ReadError, at, push, quoted};
use crate::trace::{Job, NodeGroup, Trace, dynamic, gpu, profile};

/// The column that both lists have.
const MARK: &str = "cpu_milli";
/// Lines in which the header is searched; spreadsheets put titles above it.
const HEADER_LINES_MAX: usize = 20;
const NUMBER_MAX: u64 = 100_000_000_000;

/// A CSV text from its header on.
pub(super) struct Table<'a> {
    text: &'a str,
    header_line: u64,
    delimiter: u8,
}

struct Row<'a> {
    line: u64,
    header: &'a StringRecord,
    cells: &'a StringRecord,
}

impl<'a> Table<'a> {
    pub(super) fn find(text: &'a str) -> Option<Self> {
        let mut start = 0;
        for (header_line, line) in (1..).zip(text.split_inclusive('\n').take(HEADER_LINES_MAX)) {
            let is_mark = |cell: &str| cell.trim().trim_matches('"').trim().eq_ignore_ascii_case(MARK);
            let separates = |delimiter: &u8| line.split(char::from(*delimiter)).any(is_mark);
            if let Some(delimiter) = b",;\t|".iter().copied().find(separates) {
                return Some(Self { text: &text[start..], header_line, delimiter });
            }
            start += line.len();
        }
        None
    }

    /// Without `is_timed`, the columns with times are not read.
    pub(super) fn pods(&self, is_timed: bool) -> Result<Trace, ReadError> {
        let mut trace = Trace::default();
        let needed = [MARK, "memory_mib", "num_gpu", "creation_time", "deletion_time"];
        self.each_row(&needed[..if is_timed { 5 } else { 3 }], |row| {
            let (submit_ms, run_ms) = if is_timed { row.times_ms()? } else { (0, 0) };
            push(&mut trace, Job { submit_ms, run_ms, ..row.pod()? })
        })?;
        Ok(trace)
    }

    pub(super) fn nodes(&self) -> Result<Vec<NodeGroup>, ReadError> {
        let mut nodes = Vec::new();
        self.each_row(&[MARK, "memory_mib", "gpu"], |row| {
            let total = profile(row.number(MARK)?, row.number("memory_mib")?, 0);
            let device = |id: u32| Device {
                kind: gpu(),
                id: Name::new(&id.to_string()).expect("digits are a valid name"),
            };
            let devices = (0..row.gpus("gpu")?).map(device).collect();
            let model = Some(row.text("model")).filter(|model| !model.is_empty());
            let labels: Labels = model.map(|model| (model_label(), model.to_owned())).into_iter().collect();
            nodes.push(NodeGroup { count: 1, offer: dynamic(total), labels, devices });
            Ok(())
        })?;
        Ok(nodes)
    }

    fn each_row(
        &self,
        needed: &[&str],
        mut take: impl FnMut(&Row<'_>) -> Result<(), String>,
    ) -> Result<(), ReadError> {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(self.delimiter).trim(Trim::All).flexible(true);
        let mut reader = builder.from_reader(self.text.as_bytes());
        let header = reader.headers().map_err(|error| at(self.header_line)(error.to_string()))?;
        let header: StringRecord = header.iter().map(str::to_lowercase).collect();
        for name in needed {
            let count = header.iter().filter(|column| column == name).count();
            if count != 1 {
                return Err(at(self.header_line)(format!("expected one column `{name}`, found {count}")));
            }
        }
        for cells in reader.records() {
            let cells = cells.map_err(|error| at(self.header_line)(error.to_string()))?;
            let line = cells.position().map_or(self.header_line, |position| self.line_at(position));
            if cells.iter().all(str::is_empty) {
                continue;
            }
            if cells.len() < header.len() || cells.iter().skip(header.len()).any(|cell| !cell.is_empty()) {
                return Err(at(line)(format!("expected {} fields, found {}", header.len(), cells.len())));
            }
            if ["total", "sum"].iter().any(|word| cells[0].eq_ignore_ascii_case(word)) {
                return Err(at(line)("this is a row of totals; remove it".to_owned()));
            }
            take(&Row { line, header: &header, cells: &cells }).map_err(at(line))?;
        }
        Ok(())
    }

    /// The reader gives the position before the blank lines that it skips.
    fn line_at(&self, position: &csv::Position) -> u64 {
        let rest = self.text.bytes().skip(position.byte() as usize);
        let blank = rest.take_while(|byte| b"\r\n".contains(byte)).filter(|byte| *byte == b'\n').count();
        self.header_line + position.line() - 1 + blank as u64
    }
}

impl Row<'_> {
    fn text(&self, column: &str) -> &str {
        let index = self.header.iter().position(|name| name == column);
        index.and_then(|index| self.cells.get(index)).unwrap_or_default()
    }

    fn number(&self, column: &str) -> Result<u64, String> {
        let text = self.text(column);
        // pandas writes `7.0` in a column with gaps. `7.000` could be seven thousand.
        let number = text.strip_suffix(".0").unwrap_or(text).parse().ok().or_else(|| scientific(text));
        number.filter(|number| *number <= NUMBER_MAX).ok_or_else(|| {
            format!(
                "`{column}` is {}; expected a whole number in plain digits, 0 to {NUMBER_MAX}",
                quoted(text)
            )
        })
    }

    fn optional(&self, column: &str) -> Result<Option<u64>, String> {
        (!self.text(column).is_empty()).then(|| self.number(column)).transpose()
    }

    fn gpus(&self, column: &str) -> Result<u32, String> {
        let count =
            u32::try_from(self.number(column)?).ok().filter(|count| *count as usize <= limits::DEVICES_MAX);
        count.ok_or_else(|| format!("`{column}` is at most {}", limits::DEVICES_MAX))
    }

    fn devices(&self) -> Result<DeviceDemand, String> {
        let millis = match (self.gpus("num_gpu")?, self.optional("gpu_milli")?.map(u32::try_from)) {
            (0, _) => return Ok(DeviceDemand::default()),
            (count, None | Some(Ok(1000))) => count * 1000,
            (1, Some(Ok(share @ 1..1000))) => share,
            _ => return Err("`gpu_milli` is 1 to 1000 for one GPU, and 1000 for several".to_owned()),
        };
        Ok(DeviceDemand([(gpu(), millis)].into()))
    }

    /// The arrival and the run time.
    fn times_ms(&self) -> Result<(u64, u64), String> {
        let created = self.number("creation_time")?;
        let started = self.optional("scheduled_time")?.unwrap_or(created);
        let run = self.number("deletion_time")?.checked_sub(started);
        let run = run.ok_or_else(|| format!("`deletion_time` is before the pod's start at {started}"))?;
        Ok((created * 1000, run * 1000))
    }

    fn pod(&self) -> Result<Job, String> {
        let models = self.text("gpu_spec").split('|').map(str::trim).filter(|model| !model.is_empty());
        let values: Vec<String> = models.map(str::to_owned).collect();
        let on_model =
            |values| Constraint::Label { label: model_label(), operator: LabelOperator::In, values };
        let qos = Some(self.text("qos").to_lowercase()).filter(|qos| !qos.is_empty());
        let tenant = qos.map(|qos| QueueName::new(&qos)).transpose();
        let profile = profile(self.number(MARK)?, self.number("memory_mib")?, 0);
        Ok(Job {
            line: self.line,
            devices: self.devices()?,
            tenant: tenant.map_err(|error| format!("`qos`: {error}"))?,
            min: 1,
            desired: 1,
            profile: Some(profile),
            constraints: (!values.is_empty()).then(|| on_model(values)).into_iter().collect(),
            ..Job::default()
        })
    }
}

/// A whole number such as `1.2000E+04`. With fewer digits, as in `1.2E+04`, a spreadsheet may have rounded
/// it.
fn scientific(text: &str) -> Option<u64> {
    let (mantissa, exponent) = text.split_once(['e', 'E'])?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (digits, rest) = fraction.split_at_checked(exponent.parse().ok()?)?;
    rest.bytes().all(|digit| digit == b'0').then(|| format!("{whole}{digits}").parse().ok())?
}

fn model_label() -> Name {
    Name::new("model").expect("the name is valid")
}
