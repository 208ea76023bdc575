//! `slotkeeper agent --cpu-overcommit`: the agent offers more CPU than the machine has. It never offers more
//! memory.

use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::units::CpuCores;

use crate::failure::Failure;

/// A factor in thousandths.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Factor(u64);

const ONE: u64 = 1_000;

impl Factor {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_decimal = text.trim().chars().all(|sign| sign.is_ascii_digit() || sign == '.');
        let thousandths =
            CpuCores::parse(text.trim()).ok().filter(|_| is_decimal).map(|factor| factor.millis);
        let factor = thousandths.filter(|factor| (ONE..=10 * ONE).contains(factor)).map(Self);
        factor.ok_or_else(|| {
            "the factor is 1 to 10, with at most three decimal places; for example `1.5`".to_owned()
        })
    }

    /// Multiplies the CPU of the total. The default slot keeps its size.
    pub(crate) fn apply(self, registration: &mut RegisterTaskManager) -> Result<(), Failure> {
        if self.0 == ONE {
            return Ok(());
        }
        let total = registration.total_profile.as_mut().filter(|total| total.cpu_cores.millis > 0);
        let total =
            total.ok_or_else(|| Failure::usage("`--cpu-overcommit` needs a `--total-profile` with `cpu`"))?;
        registration
            .slot_profile
            .get_or_insert_with(|| Profile::share_of(total, registration.slots.unwrap_or(1)));
        total.cpu_cores.millis = total.cpu_cores.millis.saturating_mul(self.0) / ONE;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_factor_is_a_decimal_from_1_to_10() {
        assert_eq!(
            ["1", " 1.5", "10"].map(Factor::parse),
            [1_000, 1_500, 10_000].map(|factor| Ok(Factor(factor)))
        );
        for text in ["", "0.99", "10.001", "1500m", "-2", "1,5", "150%", "NaN", "1.0001"] {
            assert!(Factor::parse(text).is_err(), "{text}");
        }
    }
}
