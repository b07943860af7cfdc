package webhook

import (
	"errors"
	"fmt"
	"net/netip"
	"syscall"
)

// errPrivate means that deny_private blocked a connection.
var errPrivate = errors.New("the address is private and deny_private is set")

// globalIPv6 is the only IPv6 range with public addresses. NAT64 and IPv4-translated addresses are outside it.
var globalIPv6 = netip.MustParsePrefix("2000::/3")

// special lists the non-public ranges that netip has no predicate for.
var special = func() (all []netip.Prefix) {
	for _, p := range []string{
		"0.0.0.0/8", "100.64.0.0/10", "198.18.0.0/15", "240.0.0.0/4", // this network, carrier NAT, benchmarks, reserved
		"192.0.0.0/24", "2001::/23", "192.88.99.0/24", "2002::/16", // protocol assignments such as Teredo; 6to4
		"192.0.2.0/24", "198.51.100.0/24", "203.0.113.0/24", "2001:db8::/32", "3fff::/20", // documentation
		"168.63.129.16/32", // a public address at which Azure's host serves its virtual machines
	} {
		all = append(all, netip.MustParsePrefix(p))
	}
	return all
}()

// denyPrivate checks the address just before it is dialled. That covers every spelling of a host (decimal,
// IPv4-mapped, with a zone) and every name that resolves to a private address.
func denyPrivate(_, address string, _ syscall.RawConn) error {
	ap, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("%w: %s", errPrivate, "unreadable address")
	}
	if !public(ap.Addr()) {
		return errPrivate
	}
	return nil
}

func public(a netip.Addr) bool {
	a = a.WithZone("").Unmap()
	if !a.IsGlobalUnicast() || a.IsPrivate() || (a.Is6() && !globalIPv6.Contains(a)) {
		return false
	}
	for _, p := range special {
		if p.Contains(a) {
			return false
		}
	}
	return true
}
