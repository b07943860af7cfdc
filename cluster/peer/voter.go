package peer

import (
	"strings"

	"penstock/cluster/uid"
)

// A voter id is Raft's id and address for one vote store of a node (docs/internals/design/membership.md#voter-ids). It is the
// node's name, an "@" and a tag of 16 hex digits. A directory that was created without required TLS has the bare name
// as its voter id.
const (
	voterTagLen = 16
	maxVoterID  = maxNodeID + 1 + voterTagLen
)

// NewVoterID returns a random voter id for a node.
func NewVoterID(name string) string { return name + "@" + uid.New().String()[:voterTagLen] }

// NameOf returns the node's name in a voter id.
func NameOf[ID ~string](voter ID) string {
	name, _, _ := strings.Cut(string(voter), "@")
	return name
}

// IsVoterOf reports whether voter is a well-formed voter id of the named node.
func IsVoterOf(name, voter string) bool {
	tag, tagged := strings.CutPrefix(voter, name+"@")
	return voter == name || (tagged && len(tag) == voterTagLen && strings.Trim(tag, "0123456789abcdef") == "")
}
