package unauthenticated

import "net/netip"

// Address returns the name under which all limits count the caller at hostPort. That is its IPv4 address or its
// IPv6 /64 network, because one machine can use any address in that network. It is "unknown" for other text.
func Address(hostPort string) string {
	ap, err := netip.ParseAddrPort(hostPort)
	if err != nil {
		return "unknown"
	}

	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is4() || ip.IsLoopback() {
		return ip.String()
	}
	return netip.PrefixFrom(ip, 64).Masked().String()
}

// IsLoopback reports whether a result of Address is this machine.
func IsLoopback(address string) bool {
	ip, err := netip.ParseAddr(address)
	return err == nil && ip.IsLoopback()
}
