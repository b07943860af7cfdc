package nats

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"strings"
	"testing"

	sdk "github.com/cloudevents/sdk-go/protocol/nats_jetstream/v2"
	sdkbinding "github.com/cloudevents/sdk-go/v2/binding"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/binding/bindingtest"
	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// host plays the node: it keeps the checkpoint and the offsets of one source.
type host struct {
	*server
	more      suite.Map
	committed plugin.OpenSourceRequest
}

// run opens the source, and commits batches until it has n events.
func (h *host) run(n int) (events []*plugin.Event, err error) {
	h.committed.Instance = suite.Instance(h.t, h.config(h.more))
	source, err := Source{}.Open(h.t.Context(), &h.committed)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	for first := true; first || len(events) < n; first = false {
		batch, err := source.Read(h.t.Context(), &plugin.ReadRequest{MaxRecords: 1, MaxBytes: 1 << 20, MaxWaitMs: 30_000})
		if err != nil {
			return nil, err
		}
		require.NotNil(h.t, batch, "no message came")
		for _, r := range batch.Records {
			events = append(events, r.Event)
		}
		if h.committed.Offsets = append(h.committed.Offsets, batch.Offsets...); batch.Checkpoint != nil {
			h.committed.Checkpoint, h.committed.SkipGap = batch.Checkpoint, false
		}
	}
	return events, nil
}

func (h *host) read(want ...string) []*plugin.Event {
	h.t.Helper()
	events, err := h.run(len(want))
	require.NoError(h.t, err)
	for i, e := range events {
		require.Equal(h.t, want[i], string(e.Data))
	}
	return events
}

func (h *host) gap(want string) {
	h.t.Helper()
	_, err := h.run(1)
	require.ErrorContains(h.t, err, want)
	require.True(h.t, plugin.IsGap(err))
}

func (s *server) publish(messages ...*nats.Msg) {
	conn, err := nats.Connect(s.addr, nats.UserInfo("app", "hunter2"))
	require.NoError(s.t, err)
	defer conn.Close()
	for _, m := range messages {
		m.Subject = "s.a"
		_, err := conn.RequestMsg(m, requestTimeout)
		require.NoError(s.t, err)
	}
}

func TestRemovedMessagesAreAGapEvenBeforeTheFirstMessage(t *testing.T) {
	s := startServer(t, suite.Map{"max_msgs": 2})
	h, lenient, filtered := &host{server: s}, &host{server: s, more: suite.Map{"skip_missing": true}}, &host{server: s, more: suite.Map{"subjects": []string{"s.b"}}}
	h.read()
	lenient.read()
	filtered.read()
	s.must("s.a", "1", "2", "3")
	s.must("s.b", "4")
	h.gap("sequences 1 to 2 were removed")
	lenient.read("3")
	filtered.read("4")
	h.committed.SkipGap = true
	h.read("3")
	s.must("$JS.API.STREAM.PURGE.S", "")
	h.gap("sequences 4 to 4 were removed")
}

func TestARecreatedStreamIsAGapEvenWithoutTheLastMessage(t *testing.T) {
	s := startServer(t, nil)
	s.createConsumer(nil)
	h, durable := &host{server: s}, &host{server: s, more: suite.Map{"consumer": "C"}}
	s.must("s.a", "1", "2")
	old := h.read("1", "2")
	durable.read()
	s.must("$JS.API.STREAM.UPDATE.S", `{"name":"S","subjects":["s.*"],"max_msgs":9}`)
	s.must("$JS.API.STREAM.PURGE.S", "")
	s.Stop()
	s.start()
	h.read() // it is still the same stream

	s.must("$JS.API.STREAM.DELETE.S", "")
	s.createStream(suite.Map{"max_msgs": 1})
	s.createConsumer(nil)
	h.gap("the last is 0")
	s.must("s.a", "3", "4", "5")
	h.gap("it dates from")
	durable.gap("it dates from")
	h.committed.SkipGap = true
	require.NotEqual(t, old[0].Id, h.read("5")[0].Id)
	require.Equal(t, "S@1", h.committed.Offsets[len(h.committed.Offsets)-1].Partition)
	s.must("s.a", "6")
	h.read("6")
}

func TestARestoredStreamThatHasGrownPastTheOffsetIsAGap(t *testing.T) {
	s, snapshot := startServer(t, nil), t.TempDir()
	s.must("s.a", "1")
	require.NoError(t, os.CopyFS(snapshot, os.DirFS(s.store)))
	s.must("s.a", "lost")
	h := &host{server: s}
	h.committed.Offsets = []*plugin.Offset{{Partition: "S", Position: 3}} // as from start_offsets
	h.read()
	s.Stop()
	require.NoError(t, cmp.Or(os.RemoveAll(s.store), os.CopyFS(s.store, os.DirFS(snapshot))))
	s.start()
	s.must("s.a", "2", "3")
	h.gap("sequence 2 is another message now")
	h.committed.SkipGap = true
	h.read("1", "2", "3")
}

func TestNoMessageStopsTheSource(t *testing.T) {
	s := newServer(t, "authorization: {user: app, password: hunter2, timeout: 30}\nmax_payload: 8000000")
	s.start()
	s.createStream(nil)
	large := strings.Repeat("x", 5<<20)
	s.publish(&nats.Msg{Header: nats.Header{"Status": {"active"}}}, &nats.Msg{Header: nats.Header{"Status": {"503"}}},
		&nats.Msg{Header: nats.Header{"ce-type": {"\xff"}}, Data: []byte("1")}, &nats.Msg{Data: []byte(large)}, &nats.Msg{Data: []byte("2")})
	s.reload("max_payload: 8000000", "max_payload: 10000")
	events := (&host{server: s}).read("", "", "1", large, "2")
	require.Equal(t, plugin.DataBinary, events[0].DataKind, "an empty payload is empty data")
}

func TestSourceReadsWhatTheSDKAndTheSinkWrite(t *testing.T) {
	s := startServer(t, nil)
	h := &host{server: s}
	sink := suite.OpenSink(t, Sink{}, suite.Instance(t, s.config(suite.Map{"subject": "s.a"})))
	var seq uint64
	bindingtest.EachEvent(t, func(t *testing.T, sent bindingtest.Sent) {
		var body bytes.Buffer
		header, err := sdk.WriteMsg(sent.Context, sdkbinding.ToMessage(&sent.Event), &body)
		require.NoError(t, err)
		s.publish(&nats.Msg{Header: header, Data: body.Bytes()})
		e := h.read(string(sent.Event.Data()))[0]
		sent.RequireIn(t, e)
		require.Equal(t, "s.a", e.Extension("natssubject"))

		seq++
		require.Equal(t, "delivered", suite.Deliver(t, sink, &plugin.SinkBatch{Deliveries: []*plugin.Delivery{{Seq: seq, Event: e}}}))
		sent.RequireIn(t, h.read(string(sent.Event.Data()))[0])
	})
	s.publish(&nats.Msg{Header: nats.Header{"CE-Specversion": {"1.0"}, "Ce-Subject": {"Euro%20%E2%82%AC"}}})
	require.Equal(t, "Euro €", h.read("")[0].Subject)
}

func TestASourceThatMayNotPullSaysSo(t *testing.T) {
	t.Parallel()
	s := newServer(t, `authorization: {timeout: 30, users: [{user: app, password: hunter2, permissions: {publish: {deny: "nothing"}}}]}`)
	s.start()
	s.createStream(nil)

	req := &plugin.OpenSourceRequest{Instance: suite.Instance(t, s.config(nil))}
	running, err := Source{}.Open(t.Context(), req)
	require.NoError(t, err)
	defer running.Close()

	s.reload(`"nothing"`, `"$JS.API.CONSUMER.MSG.NEXT.>"`)
	requireDenied := func(err error) {
		require.ErrorContains(t, err, "$JS.API.CONSUMER.MSG.NEXT.S.")
		require.Equal(t, plugin.ClassAuth, plugin.ClassOf(err))
	}

	suite.Eventually(t, "an error of the running source", func() error {
		if _, err = running.Read(t.Context(), &plugin.ReadRequest{MaxRecords: 1, MaxBytes: 1 << 20, MaxWaitMs: 500}); err == nil {
			return errors.New("it has none")
		}
		return nil
	})
	requireDenied(err)
	require.ErrorContains(t, err, "does not respond", "the first unanswered request is the error")

	_, err = Source{}.Open(t.Context(), req)
	requireDenied(err)
}
