// Package browser decides whether a web page may have caused a request. Every port uses this rule to protect what a
// browser makes available to any page: its network address, its cookies, its client certificate and a saved password.
//
// A missing header proves nothing, because a browser sends no Origin with a GET, sends Sec-Fetch-Site only to HTTPS and
// to the usual loopback names, and lets a page suppress Referer. However, a page of another site can neither change
// User-Agent nor add Authorization without a CORS preflight, which no port grants. A browser's request therefore counts
// as foreign unless a header shows otherwise.
//
// The package trusts the Host header. Under DNS rebinding an attacker's page counts as the same site, so callers that treat
// a network address as a credential must also check the host name.
package browser

import (
	"net/http"
	"net/url"
	"strings"
)

// Foreign reports whether a page of another site may have caused the request. A URL that the user typed also counts as
// foreign, unless the browser marks it as such.
func Foreign(r *http.Request) bool {
	origins := r.Header["Origin"]
	for _, origin := range origins {
		if !hasHost(origin, r.Host) {
			return true
		}
	}

	switch site := r.Header.Get("Sec-Fetch-Site"); {
	case site != "":
		return site != "same-origin" && site != "none"
	case len(origins) > 0, hasOwnAuthorization(r):
		return false
	case r.Referer() != "":
		return !hasHost(r.Referer(), r.Host)
	}
	return isBrowserAgent(r.UserAgent())
}

// Sent reports whether a browser has sent the request, for whichever site.
func Sent(r *http.Request) bool {
	return r.Header.Get("Origin") != "" || r.Header.Get("Sec-Fetch-Site") != "" || isBrowserAgent(r.UserAgent())
}

// Navigates reports whether the browser will show the response as a page, as it does for a link. Without Sec-Fetch-Dest,
// that includes a frame.
func Navigates(r *http.Request) bool {
	if destination := r.Header.Get("Sec-Fetch-Dest"); destination != "" {
		return destination == "document"
	}
	return r.Header.Get("Upgrade-Insecure-Requests") != ""
}

func hasHost(address, host string) bool {
	u, err := url.Parse(address)
	return err == nil && u.Host != "" && strings.EqualFold(u.Host, host)
}

// hasOwnAuthorization reports whether the request uses one of the node's authorization schemes that a browser never adds by
// itself.
func hasOwnAuthorization(r *http.Request) bool {
	scheme, _, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	return strings.EqualFold(scheme, "Bearer") || scheme == "AWS4-HMAC-SHA256"
}

// isBrowserAgent reports whether a user agent has the prefix that all browsers share. PowerShell uses the same prefix, so it
// is excluded.
func isBrowserAgent(userAgent string) bool {
	return strings.HasPrefix(userAgent, "Mozilla/") && !strings.Contains(userAgent, "PowerShell/")
}
