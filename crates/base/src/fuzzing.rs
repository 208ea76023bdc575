//! Checks that the fuzz targets of several crates share.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Writes `value` and reads it again. It goes through no text, from which serde_json reads floats inexactly.
pub fn assert_round_trip<T: Serialize + DeserializeOwned>(value: &T) {
    let write = |value: &T| serde_json::to_value(value).expect("the value has a JSON form");
    let written = write(value);
    // serde_json gives these keys a meaning of its own.
    if !written.to_string().contains("$serde_json::private") {
        let again: T = serde_json::from_value(written.clone()).expect("the written value is valid");
        assert_eq!(write(&again), written);
    }
}

pub fn is_json<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
    serde_json::from_slice::<T>(bytes).inspect(assert_round_trip).is_ok()
}
