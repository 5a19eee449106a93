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

/// Returns how full the machine or the fullest cgroup of the process is, in percent. Other
/// processes count, and file pages do not.
pub fn used_percent() -> Option<usize> {
    used_percent_below(Path::new("/"))
}

pub(crate) fn used_percent_below(root: &Path) -> Option<usize> {
    let field = |name| bytes_in(&root.join("proc/meminfo"), name);
    let free_percent = field("MemAvailable:")?.checked_div(field("MemTotal:")? / 100)?;
    let of_group = |file: PathBuf| {
        let limit: usize = fs::read_to_string(&file).ok()?.trim().parse().ok()?;
        let stat = fs::read_to_string(file.with_file_name("memory.stat")).ok()?;
        let mut fields = stat.lines().filter_map(|line| line.split_once(' '));
        let (_, used) = fields.find(|(name, _)| matches!(*name, "anon" | "total_rss"))?;
        used.parse::<usize>().ok()?.checked_div(limit / 100)
    };
    let groups = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let files = groups.lines().flat_map(|line| limit_files(root, line));
    Some(files.filter_map(of_group).fold(100_usize.saturating_sub(free_percent), usize::max))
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
    let (mount, files): (_, &[_]) = match controllers {
        // The kernel throttles a process above `memory.high`.
        "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|it| it == "memory") => {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        }
        _ => return Vec::new(),
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    groups
        .flat_map(|group| files.iter().map(move |file| root.join(mount).join(group).join(file)))
        .collect()
}
