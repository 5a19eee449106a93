//! The memory of the machine, of the process's cgroup and of the process, as Linux reports them.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// Returns the machine's memory or the lowest limit of the process's cgroups, whichever is less.
pub fn memory() -> Option<usize> {
    memory_below(Path::new("/"))
}

/// Returns the resident memory of the process, without the file pages that the kernel can drop.
pub fn resident() -> Option<usize> {
    bytes_in(Path::new("/proc/self/status"), "RssAnon:")
}

/// Reads a line such as `MemTotal: 24000000 kB`.
fn bytes_in(file: &Path, name: &str) -> Option<usize> {
    let text = fs::read_to_string(file).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.trim().strip_suffix(" kB")?.parse::<usize>().ok()? << 10)
}

pub(crate) fn memory_below(root: &Path) -> Option<usize> {
    let machine = bytes_in(&root.join("proc/meminfo"), "MemTotal:")?;
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let files = groups.lines().flat_map(|line| limit_files(root, line));
    let limits = files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
    Some(limits.fold(machine, usize::min))
}

/// Returns the limit files of a line of `/proc/self/cgroup`: those of the group and its ancestors.
/// In a container the group itself may be mounted as the root, which is the last ancestor.
fn limit_files(root: &Path, line: &str) -> Vec<PathBuf> {
    let mut fields = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else {
        return Vec::new();
    };
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|it| it == "memory") => {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    groups.map(|group| root.join(mount).join(group).join(file)).collect()
}
