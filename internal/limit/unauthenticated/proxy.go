package unauthenticated

import (
	"net/http"
	"slices"
	"strings"
)

// proxyHeaders has the beginnings of the names of headers that proxies and tunnels add, in canonical form.
var proxyHeaders = []string{
	"Forwarded", "X-Forwarded", "X-Original-", "Via", "X-Real-Ip", "X-Client-Ip", "X-Cluster-Client-Ip", "True-Client-Ip",
	"Fastly-Client-Ip", "Fly-Client-Ip", "Cf-Connecting-Ip", "X-Envoy-", "Tailscale-",
}

// Proxied reports whether a request shows that it came through a proxy, so that its address is not the caller's. The values
// don't matter, because the caller may have chosen them.
func Proxied(r *http.Request) bool {
	for name := range r.Header {
		if slices.ContainsFunc(proxyHeaders, func(prefix string) bool { return strings.HasPrefix(name, prefix) }) {
			return true
		}
	}
	return false
}
