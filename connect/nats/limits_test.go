package nats

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// publishRaw stores a message with a header block that no library would write.
func (s *server) publishRaw(header, data string) {
	conn, err := net.Dial("tcp", s.addr)
	require.NoError(s.t, err)
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprint(conn, `CONNECT {"verbose":false,"headers":true,"user":"app","pass":"hunter2"}`+"\r\nSUB reply 1\r\n")
	fmt.Fprintf(conn, "HPUB s.a reply %d %d\r\n%s%s\r\n", len(header), len(header)+len(data), header, data)
	lines := bufio.NewScanner(conn)
	for lines.Scan() && !strings.HasPrefix(lines.Text(), "{") {
	}
	require.Contains(s.t, lines.Text(), `"seq"`)
}

// Each read opens the source again, which looks at the message before.
func TestTheHeadersOfTheLastMessageDoNotStopTheNextStart(t *testing.T) {
	h := &host{server: startServer(t, suite.Map{"allow_direct": true})}
	for _, header := range []string{
		"NATS/1.0\r\nStatus: active", "NATS/1.0 503", "NATS/1.0 1", "NATS/1.0\r\nno colon", "junk",
		"NATS/1.0\r\nNats-Time-Stamp: 2020-01-01T00:00:00Z", "NATS/1.0\r\nNats-Sequence: x",
	} {
		h.publishRaw(header+"\r\n\r\n", "")
		h.read("")
	}
	h.read()
}

func TestSourceKeepsToTheLimitsOfItsConsumer(t *testing.T) {
	s := startServer(t, suite.Map{"consumer_limits": suite.Map{"inactive_threshold": 30 * time.Second}})
	s.createConsumer(suite.Map{"max_batch": 2, "max_expires": time.Second, "max_bytes": 1000, "ack_wait": time.Minute})
	s.must("s.a", "1", "2", "3")
	(&host{server: s}).read("1", "2", "3")
	(&host{server: s, more: suite.Map{"consumer": "C"}}).read("1", "2", "3")
}

// A full stream removes its oldest message with each new one, also while the source starts.
func TestAFirstStartAndASkipBeginAtWhateverIsOldest(t *testing.T) {
	s := startServer(t, suite.Map{"max_msgs": 2})
	s.must("s.a", "1", "2", "3")
	config, err := parseSource(suite.Instance(t, s.config(nil)))
	require.NoError(t, err)
	opened, err := config.connect(t.Context(), config.check)
	require.NoError(t, err)
	defer opened.conn.Close()
	at := func(next uint64) []*plugin.Offset { return []*plugin.Offset{{Partition: "S", Position: next}} }
	var cursors []*cursor
	for _, req := range []*plugin.OpenSourceRequest{{}, {Offsets: at(1), SkipGap: true}, {Offsets: at(2)}} {
		c, err := newCursor(t.Context(), opened, config, req)
		require.NoError(t, err)
		cursors = append(cursors, c)
	}
	s.must("s.a", "4", "5", "6")
	arrive := func(c *cursor, seq uint64) error {
		meta := &nats.MsgMetadata{Sequence: nats.SequencePair{Consumer: c.received + 1, Stream: seq}}
		return c.advance(t.Context(), []arrival{{meta: meta}})
	}
	require.NoError(t, arrive(cursors[0], 3))
	require.NoError(t, arrive(cursors[1], 3))
	require.True(t, plugin.IsGap(arrive(cursors[1], 5)), "only the first message may be a later one")
	require.True(t, plugin.IsGap(arrive(cursors[2], 3)), "this source had a place")
}

func TestCheckRejectsASealedStreamAndPriorityGroups(t *testing.T) {
	s := startServer(t, nil)
	s.createConsumer(suite.Map{"priority_groups": []string{"g"}, "priority_policy": "overflow"})
	require.Contains(t, suite.Problems(t, Source{}, s.config(suite.Map{"consumer": "C"})), "priority groups")
	s.must("$JS.API.STREAM.UPDATE.S", `{"name":"S","subjects":["s.*"],"sealed":true}`)
	require.Contains(t, suite.Problems(t, Sink{}, s.config(suite.Map{"subject": "s.a"})), "sealed")
}

// Such a stream confirms a message that no consumer wants, but doesn't store it.
func TestSinkRejectsAnInterestStreamWithoutAConsumerForItsSubject(t *testing.T) {
	s := startServer(t, suite.Map{"retention": "interest"})
	config := s.config(suite.Map{"subject": "s.a"})
	require.Contains(t, suite.Problems(t, Sink{}, config), "no consumer for s.a")

	s.createConsumer(suite.Map{"filter_subject": "s.b"})
	_, err := Sink{}.Open(t.Context(), suite.Instance(t, config))
	require.ErrorContains(t, err, "no consumer for s.a")
}

func TestSinkDeliversToAnInterestStreamWithAConsumerForItsSubject(t *testing.T) {
	for _, filter := range []suite.Map{{"filter_subject": "s.*"}, {"filter_subjects": []string{"s.b", "s.a"}}, nil} {
		s := startServer(t, suite.Map{"retention": "interest"})
		s.createConsumer(filter)

		sink := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
		require.Equal(t, "delivered", suite.Deliver(t, sink, suite.Batch(1, "1")))
		require.Equal(t, []string{"1"}, s.ids(), filter)
	}
}
