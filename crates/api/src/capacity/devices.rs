//! JSON types for devices with identity, such as GPUs.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::ToSchema;

use crate::ids::Name;
use crate::objects::object_only;
use crate::units::CpuCores;

/// The end of the extended resource that counts thousandths of devices in limits and sums, as in
/// `gpu.millidevices`.
pub const RESOURCE_SUFFIX: &str = ".millidevices";

/// What each slot wants, by kind.
pub type DeviceRequest = BTreeMap<Name, DeviceAmount>;

/// One device of a TaskManager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(remote = "Self", deny_unknown_fields)]
#[schema(example = json!({"kind": "gpu", "id": "0"}))]
#[non_exhaustive]
pub struct Device {
    /// Its kind, at most 64 bytes.
    #[schema(value_type = String)]
    pub kind: Name,
    /// Its id, unique within its kind on the TaskManager.
    #[schema(value_type = String)]
    pub id: Name,
}

object_only! { Device }

impl Device {
    /// The device `id` of `kind`.
    pub fn new(kind: Name, id: Name) -> Self {
        Self { kind, id }
    }
}

/// Reads the devices of an answer, and ignores unknown members.
pub(crate) fn tolerant<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Device>, D::Error> {
    #[derive(Deserialize)]
    struct Reader {
        kind: Name,
        id: Name,
    }
    Ok(Vec::<Reader>::deserialize(deserializer)?
        .into_iter()
        .map(|read| Device::new(read.kind, read.id))
        .collect())
}

/// What one slot holds of one device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(example = json!({"kind": "gpu", "id": "3", "share": 0.46}))]
pub struct DeviceShare {
    /// The device's kind.
    #[schema(value_type = String)]
    pub kind: Name,
    /// The device's id.
    #[schema(value_type = String)]
    pub id: Name,
    /// The part of it; 1 is the whole device.
    #[schema(value_type = f64, minimum = 0, maximum = 1)]
    pub share: DeviceAmount,
}

/// A device, and what is free of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DeviceStatus {
    /// Its kind.
    #[schema(value_type = String)]
    pub kind: Name,
    /// Its id.
    #[schema(value_type = String)]
    pub id: Name,
    /// The part that is not granted; 1 is the whole device.
    #[schema(value_type = f64, minimum = 0, maximum = 1)]
    pub free: DeviceAmount,
}

/// A number of devices; in JSON a number with at most three decimal places.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceAmount {
    /// Thousandths of a device.
    pub millis: u64,
}

impl DeviceAmount {
    /// One whole device.
    pub const WHOLE: Self = Self { millis: 1000 };

    /// Reads `2` or `0.46`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        let amount = CpuCores::parse(text).ok().filter(|_| is_plain).map(|read| Self { millis: read.millis });
        amount.ok_or_else(|| format!("expected {EXPECTED}"))
    }
}

const EXPECTED: &str = "a number of devices with at most three decimal places, such as 2 or 0.46";

impl fmt::Display for DeviceAmount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:03}", self.millis / 1000, self.millis % 1000);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

// Devices and cores are both counted in thousandths, so the exact conversion of cores serves both.
impl Serialize for DeviceAmount {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        CpuCores { millis: self.millis }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DeviceAmount {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // With this hint, YAML also reads a number in quotes.
        deserializer.deserialize_f64(AmountVisitor)
    }
}

struct AmountVisitor;

impl AmountVisitor {
    fn read<E: de::Error>(
        &self,
        number: impl fmt::Display,
        given: Unexpected<'_>,
    ) -> Result<DeviceAmount, E> {
        DeviceAmount::parse(&number.to_string()).map_err(|_| E::invalid_value(given, self))
    }
}

impl Visitor<'_> for AmountVisitor {
    type Value = DeviceAmount;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<DeviceAmount, E> {
        self.read(number, Unexpected::Unsigned(number))
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<DeviceAmount, E> {
        self.read(number, Unexpected::Signed(number))
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<DeviceAmount, E> {
        self.read(number, Unexpected::Float(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_thousandth_comes_back_as_it_was_written() {
        for millis in 0..=2_000 {
            let amount = DeviceAmount { millis };
            assert_eq!(serde_json::to_string(&amount).unwrap(), amount.to_string());
            assert_eq!(serde_json::from_str::<DeviceAmount>(&amount.to_string()).unwrap(), amount);
        }
        for refused in ["0.0005", "-1", "1e300", "\"0.5\"", "null"] {
            assert!(serde_json::from_str::<DeviceAmount>(refused).is_err(), "{refused} is taken");
        }
    }
}
