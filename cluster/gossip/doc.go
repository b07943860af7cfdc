// Package gossip uses memberlist to discover nodes and to detect failed ones. Its results are only hints.
// Raft's configuration alone decides membership and votes, and gossip never removes a member.
//
// The package owns the gossip keys, each node's metadata, and memberlist's transport. The transport shares
// the gossip port with the hellos of package cluster. The caller supplies authenticated TCP streams. Packets
// use UDP on the same port number, encrypted with the gossip key.
//
// A node's name in memberlist is its id and incarnation ("n1#17"). A node that restarts at a new address
// therefore does not conflict with its old entry, which expires. Callers see only the highest incarnation.
package gossip
