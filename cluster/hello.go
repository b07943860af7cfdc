package cluster

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"

	"penstock/cluster/gossip"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/cluster/uid"
)

const (
	helloTimeout = 2 * time.Second
	maxHello     = 1 << 20
)

// hello is the message that two nodes exchange on the gossip port: a little-endian u32 length, then encrypted
// JSON.
type hello struct {
	Self        replica.Peer `json:"self"`
	ClusterName string       `json:"cluster_name"`
	ClusterID   uid.ID       `json:"cluster_id"`
	HasState    bool         `json:"has_state"`
	SeedsHash   uint64       `json:"seeds_hash"`
	// Seeds is sent until the node has a cluster.
	Seeds []string `json:"seeds,omitempty"`

	// Voters are the voter ids of the newest configuration the node holds, as of ConfigIndex.
	Voters      []string `json:"voters,omitempty"`
	ConfigIndex uint64   `json:"config_index,omitempty"`

	// Members lists all nodes of that configuration, with or without a vote.
	Members []string       `json:"members,omitempty"`
	Peers   []replica.Peer `json:"peers,omitempty"` // without their directory ids

	// You is the responder's earlier record of the sender. Unlike says why the sender cannot be that node.
	You    *replica.Peer `json:"you,omitempty"`
	Unlike string        `json:"unlike,omitempty"`
	// Namesake is the responder's latest record of the sender's name under another voter id.
	Namesake *replica.Peer `json:"namesake,omitempty"`

	// Boot identifies the process. It reveals a second process with our node id.
	Boot uid.ID `json:"boot"`
	// Supersedes are the clusters that were recovered as this one.
	Supersedes []uid.ID `json:"supersedes,omitempty"`
}

// helloBound is the associated data of an encrypted hello. It prevents other messages on the gossip port from being passed
// off as one.
var helloBound = []byte("penstock hello")

// seedsHash hashes a seed list regardless of its order, so that two nodes can check that they were given the same seeds.
func seedsHash(seeds []string) uint64 {
	sorted := slices.Clone(seeds)
	slices.Sort(sorted)
	return xxhash.Sum64String(strings.Join(slices.Compact(sorted), "\n"))
}

func writeHello(w io.Writer, h *hello, keys *gossip.Keyring) error {
	body, err := json.Marshal(h)
	if err != nil {
		return fmt.Errorf("encode hello: %w", err)
	}
	if body, err = keys.Seal(body, helloBound); err != nil {
		return fmt.Errorf("seal hello: %w", err)
	}

	_, err = w.Write(append(binary.LittleEndian.AppendUint32(nil, uint32(len(body))), body...))
	return err
}

func readHello(r io.Reader, keys *gossip.Keyring) (*hello, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, fmt.Errorf("read hello: %w", err)
	}
	n := binary.LittleEndian.Uint32(head[:])
	if n > maxHello {
		return nil, fmt.Errorf("read hello: %d bytes", n)
	}

	body, err := peer.ReadGrowing(r, int(n))
	if err != nil {
		return nil, fmt.Errorf("read hello: %w", err)
	}

	opened, err := keys.Open(body, helloBound)
	if err != nil {
		return nil, fmt.Errorf("hello: %w", err)
	}
	return decodeHello(opened)
}

func decodeHello(b []byte) (*hello, error) {
	h := &hello{}
	if err := json.Unmarshal(b, h); err != nil {
		return nil, fmt.Errorf("decode hello: %w", err)
	}
	if !peer.IsVoterOf(h.Self.ID, h.Self.VoterID()) {
		return nil, fmt.Errorf("decode hello: %.100q is not a voter id of node %.100q", h.Self.Voter, h.Self.ID)
	}
	return h, peer.CheckNodeID(h.Self.ID)
}

// ourHello describes this node as of now.
func (j *joiner) ourHello() *hello {
	id := j.replica.Identity.Get()
	conf, index := j.replica.Peers.Configuration()
	h := &hello{
		Self:        j.net.self(),
		ClusterName: j.cfg.Name,
		ClusterID:   id.ClusterID,
		HasState:    !id.ClusterID.IsZero(),
		SeedsHash:   seedsHash(j.cfg.Seeds),
		ConfigIndex: index,
		Boot:        j.boot,
		Supersedes:  id.Supersedes,
	}
	if !h.HasState {
		h.Seeds = j.cfg.Seeds
	}

	for _, p := range j.replica.Peers.All() {
		h.Peers = append(h.Peers, p.Public())
	}

	for _, s := range conf.Servers {
		h.Members = append(h.Members, string(s.ID))
		if s.Suffrage == raft.Voter {
			h.Voters = append(h.Voters, string(s.ID))
		}
	}
	return h
}

// respondToHello serves one hello. A sender with a false identity gets the reason, and is not remembered.
func (j *joiner) respondToHello(conn net.Conn, h peer.Header) {
	conn.SetDeadline(time.Now().Add(helloTimeout))
	theirs, err := readHello(conn, j.net.keys)
	if err != nil {
		j.logger.Debug("hello not understood", "remote", conn.RemoteAddr().String(), "error", err)
		return
	}
	if theirs.Self.ID != h.From {
		j.logger.Debug("hello not taken", "remote", conn.RemoteAddr().String(), "from", h.From, "says", theirs.Self.ID)
		return
	}

	// The record is read before the configuration. In the other order, a node that was just added would look removed.
	you, unlike := j.replica.Peers.Check(theirs.Self)
	if j.net.reusesRemovedID(theirs) {
		unlike = fmt.Sprintf("node %s is a former member, and this data directory is empty", theirs.Self.ID)
	}
	ours := j.ourHello()
	ours.You, ours.Unlike = you, unlike
	if other, ok := j.replica.Peers.Namesake(theirs.Self); ok {
		ours.Namesake = new(other.Public())
	}
	if err := writeHello(conn, ours, j.net.keys); err != nil {
		return
	}

	if theirs.Self.ID == j.cfg.NodeID && theirs.Boot != j.boot {
		j.net.reject("conflict", theirs.Self.ID, "another process uses the id of this node: hello from "+conn.RemoteAddr().String())
		return
	}

	clusterIDsAgree := theirs.ClusterID.IsZero() || ours.ClusterID.IsZero() || theirs.ClusterID == ours.ClusterID
	if theirs.ClusterName == j.cfg.Name && clusterIDsAgree {
		j.learnFrom(theirs)
	}
}

// learnFrom records the content of a hello. It fails if the sender's identity is false.
func (j *joiner) learnFrom(h *hello) error {
	if j.net.reusesRemovedID(h) {
		return j.net.reject("conflict", h.Self.ID, "an empty data directory uses the id of the former member "+h.Self.ID)
	}
	if err := j.replica.Peers.UpdateFirstHand(h.Self); err != nil {
		return j.net.reject("conflict", h.Self.ID, "a node's identity does not match its record: "+err.Error())
	}
	if j.net.isRemoved(h.Self.ID) {
		return nil
	}

	for _, p := range h.Peers {
		j.replica.Peers.UpdateSecondHand(p)
	}
	return nil
}

// helloResponse is the result of a hello to one address.
type helloResponse struct {
	addr   string
	remote string     // the IP address and port behind it
	local  netip.Addr // the address of this node from which it was reached
	*hello
	err  error
	mute bool // the address accepted the connection but did not respond in time
	// foreign means that the node belongs to another cluster of the same name. filterResponses sets it, along with err.
	foreign bool
}

// askAll says hello to all seeds, known peers and gossip hints. Before it claims its incarnation, a node also asks
// the address that peers remember for it, because it may be a copy of a node that still runs there.
func (j *joiner) askAll(ctx context.Context) []helloResponse {
	addrs := slices.Clone(j.cfg.Seeds)
	for _, p := range j.replica.Peers.All() {
		if p.Gossip != "" {
			addrs = append(addrs, p.Gossip)
		}
		if p.Elsewhere != "" {
			addrs = append(addrs, p.Elsewhere)
		}
	}
	addrs = append(addrs, j.gossip.hints()...)

	responses := j.askEach(ctx, addrs)
	previous := slices.DeleteFunc(j.previousAddresses(responses), func(addr string) bool { return slices.Contains(addrs, addr) })
	return append(responses, j.askEach(ctx, previous)...)
}

// previousAddresses returns the addresses at which another process may still run under this starting node's name.
func (j *joiner) previousAddresses(responses []helloResponse) (addrs []string) {
	for _, resp := range responses {
		if resp.err != nil || j.life.phase().started() {
			continue
		}

		if resp.You != nil && resp.You.Gossip != "" && (!j.claimed || resp.Unlike != "") {
			addrs = append(addrs, resp.You.Gossip)
		}
		if resp.Namesake != nil && resp.Namesake.Gossip != "" {
			addrs = append(addrs, resp.Namesake.Gossip)
		}
	}
	return addrs
}

// askEach sends a hello to all addresses concurrently, and returns the responses sorted by address.
func (j *joiner) askEach(ctx context.Context, addrs []string) []helloResponse {
	addrs = slices.Compact(slices.Sorted(slices.Values(addrs)))
	responses := make([]helloResponse, len(addrs))

	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() {
			responses[i] = j.ask(ctx, addr)
		})
	}
	wg.Wait()
	return responses
}

// ask exchanges hellos with the node at addr. Any failure is reported in the response's err field.
func (j *joiner) ask(ctx context.Context, addr string) (resp helloResponse) {
	resp.addr = addr
	ctx, cancel := context.WithTimeout(ctx, helloTimeout)
	defer cancel()

	var conn net.Conn
	if conn, resp.err = j.net.endpoint.Dial(ctx, addr, peer.Header{Kind: peer.KindHello, From: j.cfg.NodeID}); resp.err != nil {
		resp.mute = errors.Is(resp.err, peer.ErrSilent)
		return resp
	}
	defer conn.Close()

	resp.remote = conn.RemoteAddr().String()
	if local, ok := conn.LocalAddr().(*net.TCPAddr); ok {
		resp.local = local.AddrPort().Addr().Unmap()
	}

	// Either the context or the connection's deadline may expire first.
	defer func() {
		resp.mute = resp.err != nil && (ctx.Err() != nil || errors.Is(resp.err, os.ErrDeadlineExceeded))
	}()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()

	conn.SetDeadline(time.Now().Add(helloTimeout))
	if resp.err = writeHello(conn, j.ourHello(), j.net.keys); resp.err != nil {
		return resp
	}
	if resp.hello, resp.err = readHello(conn, j.net.keys); resp.err == nil {
		resp.err = peer.CheckName(conn, resp.Self.ID)
	}
	return resp
}
