package access

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
)

// errSite: a page of another site asks, while there are no tokens.
var errSite = fmt.Errorf("%w: with no token configured nothing is answered to pages of other sites", ErrForbidden)

// fromThisSite refuses what a browser asks for a page that is not this node's own. While there are no tokens nothing but the address tells who asks,
// and a browser on this machine, or inside this network, lends its address to every page it shows: with a request that needs no leave (no-cors),
// or after the page's own name was made to mean this address (DNS rebinding), which the Host gives away.
func (g *Authorizer) fromThisSite(r *http.Request, local bool) error {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "none", "same-origin": // no browser, what its user typed, and pages of this very address
	default:
		return errSite
	}
	for _, origin := range r.Header.Values("Origin") {
		if u, err := url.Parse(origin); err != nil || !strings.EqualFold(u.Host, r.Host) {
			return errSite
		}
	}
	if local && !g.ownName(r.Host) {
		return fmt.Errorf("%w, and %.64q is no name of this node (an address, localhost, or what it advertises)", errSite, r.Host)
	}
	return nil
}

// ownName tells whether nobody else can have a name mean this node: an address is none, and its own names are what its operator says.
func (g *Authorizer) ownName(hostPort string) bool {
	host := hostPort
	if h, _, err := net.SplitHostPort(hostPort); err == nil {
		host = h
	}
	host = strings.TrimSuffix(strings.Trim(host, "[]"), ".")
	if host == "" || net.ParseIP(host) != nil || strings.EqualFold(host, "localhost") {
		return true
	}
	for _, name := range g.names {
		if strings.EqualFold(host, name) {
			return true
		}
	}
	return false
}

// namesOf are the hosts of addresses, and the machine's name.
func namesOf(addresses []string) (names []string) {
	if host, err := os.Hostname(); err == nil {
		names = append(names, host)
	}
	for _, a := range addresses {
		if host, _, err := net.SplitHostPort(a); err == nil && host != "" {
			names = append(names, host)
		}
	}
	return names
}
