package e2e

import (
	"bytes"
	"compress/lzw"
	"context"
	endian "encoding/binary"
	"encoding/hex"
	"encoding/json"
	"hash/crc32"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/formats"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
)

// intruder is an attacker who reaches the node ports. It knows the cluster's id, its name and every format, but has no
// key. It also claims version 1, in the hope that this needs no key.
type intruder struct {
	cluster []byte
	name    string
	from    string // the node id that it claims
}

var versions = []byte{1, formats.Version}

// The kinds of a connection between nodes (docs/internals/format/cluster.md).
const (
	peerRequests = 2
	saysHello    = 3
	gossips      = 4
)

func (s intruder) header(version, kind byte, to string) []byte {
	b := append([]byte("PSTK"), version, kind, 0, 0)
	b = append(append(b, s.cluster...), byte(len(s.from)), byte(len(to)))
	names := []byte(s.from + to)
	sum := crc32.Checksum(append(bytes.Clone(b), names...), crc32.MakeTable(crc32.Castagnoli))
	b = append(endian.LittleEndian.AppendUint32(b, sum), names...)
	if version > 1 {
		b = append(b, make([]byte, 16)...) // a nonce
	}
	return b
}

// say opens a connection, sends a forged proof, and then sends the message. It returns any response within two seconds.
func (s intruder) say(addr string, version, kind byte, to string, message []byte) []byte {
	conn, err := net.DialTimeout("tcp", addr, 3*time.Second)
	if err != nil {
		return nil
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(2 * time.Second))
	conn.Write(s.header(version, kind, to))
	if version > 1 {
		greeting := make([]byte, 48)
		if _, err := io.ReadFull(conn, greeting); err != nil {
			return nil
		}
		conn.Write(greeting[16:]) // the node's own proof, sent back
		message = chunk(message)
	}
	conn.Write(message)

	response, _ := io.ReadAll(io.LimitReader(conn, 1<<20))
	if version > 1 {
		return joinChunks(response)
	}
	return response
}

// chunk wraps a message of less than 64 KiB as nodes do after the handshake. Without it, even a node that accepted a
// forged proof would not understand the message.
func chunk(message []byte) []byte {
	return append(endian.LittleEndian.AppendUint16(nil, uint16(len(message))), message...)
}

// joinChunks returns the data of a series of chunks, the last of which may be incomplete.
func joinChunks(chunks []byte) (data []byte) {
	for len(chunks) >= 2 {
		end := min(2+int(endian.LittleEndian.Uint16(chunks)), len(chunks))
		data = append(data, chunks[2:end]...)
		chunks = chunks[end:]
	}
	return data
}

func sized(b []byte) []byte {
	return append(endian.LittleEndian.AppendUint32(nil, uint32(len(b))), b...)
}

func request(method string, body []byte) []byte {
	b := endian.LittleEndian.AppendUint64([]byte{1}, 1)
	b = endian.LittleEndian.AppendUint32(b, 5000)
	b = append(b, byte(len(method)), 0, 0)
	return sized(append(append(b, method...), body...))
}

// knownToAll starts three nodes with a payload that only a consumer may read. Its intruder has a viewer's knowledge.
func knownToAll(t *testing.T) (*group, intruder) {
	g, k := startGuarded(t, options{}, oneOfEach)
	_, err := g.leader().ClientAs(k.tokens["admin"]).PutChannel(context.Background(), "orders", channelSpec("orders", ""), client.PutOptions{})
	require.NoError(t, err)
	_, err = g.client().Send(context.Background(), "orders", []byte(`{"card":"4111-1111"}`), "application/json", client.SendOptions{})
	require.NoError(t, err)
	c := clusterOf(t, g.nodes[0])
	id, err := hex.DecodeString(c.ClusterID)
	require.NoError(t, err)
	return g, intruder{cluster: id, name: c.Cluster, from: "n9"}
}

// unharmed requires that every process runs, that the leader is unchanged, and that each node accepts events.
func unharmed(t *testing.T, g *group, before apitype.Cluster) {
	t.Helper()
	for _, p := range g.nodes {
		select {
		case <-p.Process().Done():
			require.Fail(t, "a node ended", "%s: %s", p.ID, testcluster.Tail(p.Log, 1000))
		default:
		}
		now := clusterOf(t, p)
		require.Equal(t, before.Leader, now.Leader, "the leader was lost")
		require.Equal(t, before.Term, now.Term, "the leader was lost")
		_, err := p.Client().Send(context.Background(), "orders", []byte(`{"after":1}`), "application/json", client.SendOptions{})
		require.NoError(t, err)
	}
}

// With the Raft port and the cluster's id, an attacker could read payloads, delete channels, and stop
// all nodes permanently.
func TestAnUnauthenticatedCallerOnTheRaftPortReadsAndChangesNothing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, s := knownToAll(t)
	before, leader := clusterOf(t, g.nodes[0]), g.leader()

	read := endian.LittleEndian.AppendUint32(nil, 1)
	for _, n := range []uint64{1, 10000, 0, 0} {
		read = endian.LittleEndian.AppendUint64(read, n)
	}

	const cardNumber = "4111" // from the event that knownToAll has stored
	for _, version := range versions {
		response := s.say(leader.Raft, version, peerRequests, leader.ID, request("cluster.log-read", read))
		require.NotContains(t, string(response), cardNumber, "version %d", version)
		require.Empty(t, response, "version %d", version)
		s.say(leader.Raft, version, peerRequests, leader.ID, request("cluster.propose", append([]byte{4, 1, 6}, "orders\x01"...))) // deletes the channel
		s.say(leader.Raft, version, peerRequests, leader.ID, request("cluster.propose", []byte{200, 1}))                           // an unknown command
	}

	unharmed(t, g, before)
	require.Contains(t, testcluster.Tail(leader.Log, 1<<20), `"reason":"key"`, "the rejection is reported")
}

// On the gossip port, a forged hello got a node rejected permanently. One message ended a process, and
// one packet used up a core and the memory.
func TestAnUnauthenticatedCallerOnTheGossipPortStopsNoNode(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, s := knownToAll(t)
	before := clusterOf(t, g.nodes[0])

	label := s.name + "/" + hex.EncodeToString(s.cluster)
	labelled := func(b []byte) []byte { return append(append([]byte{244, byte(len(label))}, label...), b...) }
	empty := []byte("\x09\x82\xa4Algo\x00\xa3Buf\xa3\x00\x03\x02") // compressed, and nothing in it
	bomb := labelled(inflating(60 << 10))

	allocated := map[*process]int64{}
	for _, p := range g.nodes {
		allocated[p] = p.allocated()
	}

	for i, p := range g.nodes {
		victim := g.nodes[(i+1)%len(g.nodes)]
		for _, version := range versions {
			s.impersonate(p, victim, version)
			s.say(p.Gossip, version, gossips, "", labelled(empty))
		}

		conn, err := net.Dial("udp", p.Gossip)
		require.NoError(t, err)
		for range 20 {
			_, err := conn.Write(bomb)
			require.NoError(t, err)
		}
		conn.Close()
	}
	time.Sleep(6 * time.Second) // a round of hellos, in which a node would be told that it is another

	unharmed(t, g, before)
	for _, p := range g.nodes {
		require.Less(t, p.allocated()-allocated[p], int64(100<<20), "%s decompressed an unauthenticated message", p.ID)
	}

	again := g.nodes[0] // and each is known again when it starts
	again.Terminate()
	again.Start()
	again.WaitReady()
}

// impersonate sends a hello in a victim's name that claims many restarts. It takes the details from a response.
func (s intruder) impersonate(p, victim *process, version byte) {
	type info struct {
		ID          string `json:"id"`
		Directory   string `json:"directory"`
		Incarnation uint64 `json:"incarnation"`
		Raft        string `json:"raft"`
	}
	hello := func(self info) (told []info) {
		s.from = self.ID // a node drops a hello whose header names another sender
		body, _ := json.Marshal(map[string]any{"self": self, "cluster_name": s.name, "cluster_id": hex.EncodeToString(s.cluster), "boot": strings.Repeat("11", 16)})
		response := s.say(p.Gossip, version, saysHello, "", sized(body))
		var h struct{ Peers []info }
		if len(response) > 4 {
			_ = json.Unmarshal(response[4:], &h)
		}
		return h.Peers
	}
	for _, known := range hello(info{ID: "n9"}) {
		if known.ID == victim.ID {
			hello(info{ID: victim.ID, Directory: known.Directory, Incarnation: 1 << 40, Raft: "127.0.0.1:9"})
		}
	}
}

// inflating is a compressed memberlist message that expands about a thousand times.
func inflating(size int) []byte {
	var b bytes.Buffer
	w := lzw.NewWriter(&b, lzw.LSB, 8)
	for zeros := make([]byte, 64<<10); b.Len() < size; {
		_, _ = w.Write(zeros)
	}
	_ = w.Close()
	return append(endian.BigEndian.AppendUint32([]byte("\x09\x82\xa4Algo\x00\xa3Buf\xdb"), uint32(b.Len())), b.Bytes()...)
}

// An attacker who held all connection slots of the node ports kept restarted nodes out.
func TestAnUnauthenticatedCallerKeepsNoRestartedNodeOut(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, s := knownToAll(t)
	leader := g.leader()
	var restarted *process

	ctx, stop := context.WithTimeout(context.Background(), 45*time.Second)
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()

	for _, p := range g.nodes {
		if p != leader {
			restarted = p
		}
	}

	for _, p := range g.nodes {
		if p == restarted {
			continue
		}
		wg.Go(func() { s.occupy(ctx, p.Gossip, saysHello, "") })
		wg.Go(func() { s.occupy(ctx, p.Raft, peerRequests, p.ID) })
	}
	time.Sleep(5 * time.Second)

	restarted.Terminate()
	restarted.Start()
	restarted.WaitReady()
	require.NoError(t, ctx.Err(), "the node was ready while the attack on its connection slots still ran")
}

// occupy opens about 2000 connections a second. Each sends a public header, announces a message, and falls silent.
func (s intruder) occupy(ctx context.Context, addr string, kind byte, to string) {
	open := make(chan net.Conn, 1500)
	defer func() {
		close(open)
		for conn := range open {
			conn.Close()
		}
	}()
	rest := make([]byte, 4)
	endian.LittleEndian.PutUint32(rest, 1<<20)
	for i := 0; ctx.Err() == nil; i++ {
		if i%20 == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		conn, err := net.DialTimeout("tcp", addr, time.Second)
		if err != nil {
			continue
		}
		conn.Write(append(s.header(versions[i%2], kind, to), rest...))
		select {
		case open <- conn:
		default:
			(<-open).Close()
			open <- conn
		}
	}
}
