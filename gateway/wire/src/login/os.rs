//! Looks up user names and network interfaces, which the standard library does not offer.

use std::{
    ffi::CStr,
    io,
    mem::MaybeUninit,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    ptr,
};

/// Space for the strings of one user's entry. glibc suggests 1 kB.
const USER_ENTRY_BYTES: usize = 64 << 10;

/// Returns the name of an operating system user.
#[expect(unsafe_code, reason = "the standard library has no getpwuid_r")]
pub(super) fn user_name(user_id: u32) -> Option<String> {
    let mut entry = MaybeUninit::<libc::passwd>::uninit();
    let mut strings = vec![0; USER_ENTRY_BYTES];
    let mut found = ptr::null_mut();
    // SAFETY: every pointer is valid for writes of its size. `found` stays null or points to the
    // initialized `entry`, whose name is a C string in `strings`.
    let name = unsafe {
        let (start, length) = (strings.as_mut_ptr(), strings.len());
        libc::getpwuid_r(user_id, entry.as_mut_ptr(), start, length, &mut found);
        CStr::from_ptr(found.as_ref()?.pw_name.as_ref()?)
    };
    name.to_str().ok().map(str::to_owned)
}

/// Returns the address and the network mask of each interface of this host.
#[expect(unsafe_code, reason = "the standard library has no getifaddrs")]
pub(super) fn interfaces() -> io::Result<Vec<(IpAddr, Option<IpAddr>)>> {
    let mut first = ptr::null_mut();
    let mut found = Vec::new();
    // SAFETY: the list and its socket addresses are valid until `freeifaddrs`.
    unsafe {
        if libc::getifaddrs(&mut first) != 0 {
            return Err(io::Error::last_os_error());
        }
        let mut next = first;
        while let Some(interface) = next.as_ref() {
            found.extend(ip(interface.ifa_addr).map(|it| (it, ip(interface.ifa_netmask))));
            next = interface.ifa_next;
        }
        libc::freeifaddrs(first);
    }
    Ok(found)
}

/// # Safety
///
/// `address` is null, or points to a socket address with the size of its family.
#[expect(unsafe_code, reason = "a socket address has the layout of its family")]
unsafe fn ip(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: the caller guarantees the size.
    unsafe {
        match i32::from(address.as_ref()?.sa_family) {
            libc::AF_INET => {
                let address = address.cast::<libc::sockaddr_in>().read_unaligned();
                Some(Ipv4Addr::from(address.sin_addr.s_addr.to_ne_bytes()).into())
            }
            libc::AF_INET6 => {
                let address = address.cast::<libc::sockaddr_in6>().read_unaligned();
                Some(Ipv6Addr::from(address.sin6_addr.s6_addr).into())
            }
            _ => None,
        }
    }
}
