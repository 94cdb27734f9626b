//! The cloud machine of a node. It is part of the blueprint, so that all cells of a blueprint run on the same machines.
//!
//! Read by Terraform; the local provisioner ignores it. The bounds are the volume limits that AWS documents.

use crate::blueprint::{Blueprint, BlueprintError, hardware::Disks};
use serde::{Deserialize, Serialize};

const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;

/// A node's machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// The AWS instance type, for example `m6in.2xlarge`.
    pub instance_type: String,
    pub volume: Volume,
}

/// The only volume of a node. Log, index and chunks share it and its free-space reserve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    pub kind: VolumeKind,
    /// A whole number of GiB.
    pub bytes: u64,
    pub iops: u64,
    /// Bytes per second, a whole number of MiB. Only for `gp3`; the throughput of `io2` follows from its IOPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub throughput_bytes: Option<u64>,
}

/// The supported EBS volume types. Both have provisioned IOPS instead of burst credits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeKind {
    Gp3,
    Io2,
}

impl Machine {
    /// Checks the format of the instance type, that AWS offers the volume, and that the volume is large enough for a
    /// node of `blueprint`.
    ///
    /// # Errors
    /// [`BlueprintError::Invalid`] reports the first invalid value.
    pub(crate) fn validate(&self, blueprint: &Blueprint) -> Result<(), BlueprintError> {
        let is_instance_type = |text: &str| {
            let is_valid_part = |text: &str| {
                !text.is_empty() && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
            };
            text.split_once('.').is_some_and(|(family, size)| is_valid_part(family) && is_valid_part(size))
        };

        if !is_instance_type(&self.instance_type) {
            return Err(blueprint.invalid_error(
                "machine.instance_type",
                format!("{:?}", self.instance_type),
                "FAMILY.SIZE, such as m6in.2xlarge".into(),
                "this is the format of AWS instance types",
            ));
        }

        self.volume.validate(blueprint)
    }
}

impl Volume {
    pub(crate) fn as_disks(&self) -> Disks {
        let bytes_per_second = self.throughput_bytes.unwrap_or((self.iops * MIB / 4).min(4_000 * MIB));
        Disks { count: 1, bytes: self.bytes, bytes_per_second, seek_ms: 0 }
    }

    fn validate(&self, blueprint: &Blueprint) -> Result<(), BlueprintError> {
        let gib = self.bytes / GIB;
        let (bytes_max, iops_min, iops_max, iops_per_gib) = match self.kind {
            VolumeKind::Gp3 => (16 * TIB, 3_000, 16_000, 500),
            VolumeKind::Io2 => (64 * TIB, 100, 256_000, 1_000),
        };

        blueprint.check_range(
            "machine.volume.bytes",
            self.bytes,
            blueprint.disk_space_bytes(),
            bytes_max,
            "the volume must hold a node's share of the data, the largest possible index and room for compaction",
        )?;

        blueprint.check_range(
            "machine.volume.bytes modulo 1 GiB",
            self.bytes % GIB,
            0,
            0,
            "volumes are sized in whole GiB",
        )?;

        let iops_limit = iops_max.min(gib.saturating_mul(iops_per_gib));
        blueprint.check_range(
            "machine.volume.iops",
            self.iops,
            iops_min,
            iops_limit,
            "AWS supports only this range for the volume type and size",
        )?;

        match (self.kind, self.throughput_bytes) {
            (VolumeKind::Io2, None) => Ok(()),
            (VolumeKind::Io2, Some(throughput)) => Err(blueprint.invalid_error(
                "machine.volume.throughput_bytes",
                throughput.to_string(),
                "left out".into(),
                "the throughput of io2 is determined by its IOPS",
            )),
            (VolumeKind::Gp3, throughput) => {
                let throughput = throughput.unwrap_or(0);
                // AWS allows 0.25 MiB/s per provisioned IOPS.
                let throughput_max = (1_000 * MIB).min(self.iops * MIB / 4);
                let key = "machine.volume.throughput_bytes";
                let reason = "AWS supports only this range for gp3 with these IOPS";
                blueprint.check_range(key, throughput, 125 * MIB, throughput_max, reason)?;

                blueprint.check_range(
                    "machine.volume.throughput_bytes modulo 1 MiB",
                    throughput % MIB,
                    0,
                    0,
                    "AWS provisions throughput in whole MiB/s",
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL_BLUEPRINT: &str = include_str!("../../../blueprints/aws-small.toml");

    fn error_after_replacing(from: &str, to: &str) -> String {
        assert!(SMALL_BLUEPRINT.contains(from), "{from:?} is not in the file");
        Blueprint::parse(&SMALL_BLUEPRINT.replace(from, to)).expect_err(to).to_string()
    }

    #[test]
    fn undersized_volume_error_reports_actual_and_required_size() {
        let error = error_after_replacing("bytes = 4398046511104", "bytes = 2199023255552");
        let required_bytes = 6_597_069_766_656_u64 / 3 * 100 / 85 + 50_000_000 * (16_384 + 1_024) * 100 / 70;
        assert!(
            error.contains(&format!(
                "machine.volume.bytes is 2199023255552 (2.0 TiB), but must be {required_bytes} (3.5 TiB) to"
            )),
            "{error}"
        );
    }

    #[test]
    fn unsupported_machine_parameters_are_rejected() {
        for (from, to, expected_message) in [
            ("iops = 12000", "iops = 16001", "machine.volume.iops is 16001, but must be 3000 to 16000"),
            ("iops = 12000", "iops = 2999", "machine.volume.iops is 2999"),
            (
                "throughput_bytes = 524288000",
                "throughput_bytes = 2097152000",
                "throughput_bytes is 2097152000 (2.0 GiB), but must be 131072000 (125.0 MiB) to 1048576000",
            ),
            ("throughput_bytes = 524288000", "throughput_bytes = 524288001", "whole MiB"),
            ("throughput_bytes = 524288000", "", "throughput_bytes is 0"),
            ("kind = \"gp3\"", "kind = \"io2\"", "must be left out"),
            ("kind = \"gp3\"", "kind = \"st1\"", "unknown variant"),
            ("\"m6in.2xlarge\"", "\"large\"", "FAMILY.SIZE"),
        ] {
            let error = error_after_replacing(from, to);
            assert!(error.contains(expected_message), "{error}");
        }
    }

    #[test]
    fn io2_volume_allows_more_iops_and_needs_no_throughput() {
        let text = SMALL_BLUEPRINT.replace("kind = \"gp3\"", "kind = \"io2\"").replace("iops = 12000", "iops = 64000");
        let text = text.replace("throughput_bytes = 524288000", "");
        let machine = Blueprint::parse(&text).expect("valid").machine.expect("named");
        assert_eq!((machine.volume.kind, machine.volume.iops), (VolumeKind::Io2, 64_000));
    }
}
