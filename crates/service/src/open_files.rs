//! Raises the limit on the number of files and sockets that this process may have open.

use crate::limits::OPEN_FILES_WARNING_BELOW;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises this process's soft limit on open files to the hard limit. The default soft limit is low only for the sake of
/// programs that use `select`. Warns if the hard limit is less than [`OPEN_FILES_WARNING_BELOW`].
///
/// # Errors
/// Fails if the system rejects the new limit.
pub fn raise_open_file_limit() -> std::io::Result<()> {
    let allowed = raise_to_hard_limit()?;
    if allowed < OPEN_FILES_WARNING_BELOW {
        tracing::warn!(
            allowed,
            wanted = OPEN_FILES_WARNING_BELOW,
            "few files may be open: connections will be refused under load"
        );
    }

    Ok(())
}

/// Raises the soft limit to the hard limit, and returns it.
pub(crate) fn raise_to_hard_limit() -> std::io::Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?;
    }

    // `None` means that there is no limit.
    Ok(limit.maximum.unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_to_the_hard_limit() {
        let hard_limit = getrlimit(Resource::Nofile).maximum;
        // Lowers the limit by only one, so that other tests in this process are not affected.
        let current = Some(hard_limit.map_or(1 << 20, |hard_limit| hard_limit - 1));
        setrlimit(Resource::Nofile, Rlimit { current, maximum: hard_limit }).expect("lowered");
        raise_open_file_limit().expect("raised");
        assert_eq!(getrlimit(Resource::Nofile).current, hard_limit);
    }
}
