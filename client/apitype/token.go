package apitype

import "time"

// Token is a static token or an access key in the nodes' token files. During a rotation, two have the same name.
type Token struct {
	Name string `json:"name"`
	// ID is the id of an access key, or else the first digits of the token's hash.
	ID          string   `json:"id"`
	AccessKey   bool     `json:"access_key,omitempty"`
	Allow       []string `json:"allow"`
	Deny        []string `json:"deny,omitempty"`
	QuotaEvents int64    `json:"quota_events,omitempty"` // per second and node
	QuotaBytes  int64    `json:"quota_bytes,omitempty"`  // per second and node
	// ExpiresAt is absent if the token does not expire. If the nodes' files differ, it is the earliest.
	ExpiresAt time.Time `json:"expires_at,omitzero"`
	// LastUsedAt is when a request with the token last began, to the second. A request that was rejected counts too.
	LastUsedAt time.Time `json:"last_used_at,omitzero"`
	// MissingOn names the nodes whose token file lacks the token.
	MissingOn []string `json:"missing_on,omitempty"`
}

// TokenList has the tokens of all nodes that have responded, sorted by name and then by expiry.
type TokenList struct {
	Tokens []Token `json:"tokens"`

	// CompleteSince is the most recent start time of any node. Earlier uses of a token may be missing, because a node
	// forgets them when it restarts.
	CompleteSince time.Time `json:"complete_since"`
	// Silent names the members that have not responded. Their uses are missing.
	Silent []string `json:"silent,omitempty"`
}
