package s3

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

var selectIDs = map[string]string{
	"ndjson":  `SELECT id FROM '*.ndjson' ORDER BY id`,
	"parquet": `SELECT ce_id FROM '*.parquet' ORDER BY ce_id`,
}

func open(t *testing.T, addr, format string) plugin.Sink {
	return suite.OpenSink(t, Sink{}, suite.Instance(t, s3test.Config(addr, format)))
}

func prepare(t *testing.T, sink plugin.Sink, version string, types suite.Map) {
	require.NoError(t, sink.Prepare(t.Context(), &plugin.SchemaVersion{DataSchema: version, JsonSchema: suite.JSON(t, suite.Schema(types))}))
}

func TestSinkSurvivesFaults(t *testing.T) {
	systems.Only(t)
	surviveFaults(t, s3test.New(t))
}

func TestSinkSurvivesFaultsOfSeaweedFS(t *testing.T) {
	systems.Only(t)
	if !systems.Full() {
		systems.RunsWith(t, "soak, because SeaweedFS needs 20 s after each restart")
	}
	surviveFaults(t, s3test.NewSeaweedFS(t))
}

func surviveFaults(t *testing.T, server *s3test.Server) {
	proxy := suite.NewProxy(t, server.Addr)
	suite.Sink{
		System: suite.System{
			Connector:        "s3",
			Config:           s3test.Config(proxy.Addr, "parquet"),
			WrongCredentials: suite.Map{"secret_access_key": suite.Secret("incorrect")},
			Denied:           "SignatureDoesNotMatch",
			Stop:             server.Stop,
			Start:            server.Start,
			LoseResponse:     func() { proxy.LoseResponse("PUT /") },
			Channel:          suite.Map{"schema": suite.Schema(suite.Map{"n": "integer"})},
		},
		Exact:    true,
		IDs:      func() []string { return strings.Fields(server.Query(selectIDs["parquet"])) },
		Rejected: suite.Map{"data": suite.Map{"n": 1e30}},
	}.Run(t)
}

// Dead letters of one batch can be replayed one by one, all under the batch's id.
func TestPartsOfABatchAreNeitherLostNorDuplicated(t *testing.T) {
	systems.Only(t)
	server := s3test.New(t)
	whole := suite.Batch(0, strings.Fields("0 1 2 3 4 5 6 7 8 9")...)
	part := func(from, to int) *plugin.SinkBatch {
		return &plugin.SinkBatch{CompactionId: whole.CompactionId, Deliveries: whole.Deliveries[from:to]}
	}
	for format := range formats {
		sink := open(t, server.Addr, format)
		require.Equal(t, "delivered", suite.Deliver(t, sink, part(1, 2)))
		require.Equal(t, "already_there", suite.Deliver(t, sink, part(1, 2)))
		require.Equal(t, "delivered already_there delivered", suite.Deliver(t, sink, part(0, 3)))
		require.FileExists(t, filepath.Join(server.Dir, "batch0."+format))
		var owners sync.WaitGroup
		for i := range 8 {
			owners.Go(func() {
				_, err := sink.Deliver(t.Context(), part(i, i+3))
				assert.NoError(t, err)
			})
		}
		owners.Wait()
		require.Equal(t, "0123456789", strings.ReplaceAll(server.Query(selectIDs[format]), "\n", ""))

		job := part(0, 1)
		job.Job = "again"
		require.Equal(t, "delivered", suite.Deliver(t, sink, job))
		require.Equal(t, "already_there", suite.Deliver(t, sink, job))
	}
}

func TestSchemaThatChangesBetweenAttemptsLosesNothing(t *testing.T) {
	systems.Only(t)
	server := s3test.New(t)
	sink := open(t, server.Addr, "parquet")
	batch := suite.Batch(1, `{"n": 0}`, `{"n": 2.5}`, `{"n": 3, "ok": false, "s": "ü", "tags": [1]}`)
	batch.Deliveries[2].Event.DataSchema, batch.Deliveries[2].Event.Time = "v2", "1970-01-01T01:00:07+01:00"
	prepare(t, sink, "", suite.Map{"n": "integer"})
	prepare(t, sink, "v2", suite.Map{"n": "integer", "ok": "boolean", "s": "string", "tags": "array"})
	require.Equal(t, "delivered poison delivered", suite.Deliver(t, sink, batch))
	prepare(t, sink, "", suite.Map{"n": "number"})
	require.Equal(t, "already_there delivered already_there", suite.Deliver(t, sink, batch))
	require.Equal(t, "1,0.0,,,,\n2,2.5,,,,\n3,3.0,false,ü,[1],7000", server.Query(
		`SELECT ce_event->>'id', n, ok, s, tags, epoch_ms(ce_time) FROM read_parquet('*.parquet', union_by_name = true) ORDER BY ce_seq`))
}

func TestPoisonHoldsBackTheLaterEventsIfTheChannelParks(t *testing.T) {
	systems.Only(t)
	server := s3test.New(t)
	sink := open(t, server.Addr, "parquet")
	batch := suite.Batch(1, `{"n": 1}`, `{"n": 2.5}`, `{"n": 3}`)
	batch.Ordered, batch.Parks = true, true

	prepare(t, sink, "", suite.Map{"n": "integer"})
	require.Equal(t, "delivered poison transient", suite.Deliver(t, sink, batch))
	batch.Deliveries = batch.Deliveries[1:]
	require.Equal(t, "poison transient", suite.Deliver(t, sink, batch))

	prepare(t, sink, "", suite.Map{"n": "number"})
	require.Equal(t, "delivered delivered", suite.Deliver(t, sink, batch))
}

func TestTLSIsVerifiedAndTheCheckQuotesTheServer(t *testing.T) {
	systems.Only(t)
	cert, key := suite.Certificate(t, "s3")
	pem := filepath.Join(t.TempDir(), "pem")
	require.NoError(t, os.WriteFile(pem, []byte(cert+key), 0o600))
	server := s3test.New(t, "--cert", pem, "--key", pem)
	config := s3test.Config(server.Addr, "ndjson").With(suite.Map{"endpoint": "https://" + server.Addr})
	require.Contains(t, suite.Problems(t, Sink{}, config), "unknown authority")
	config["tls"] = suite.Map{"ca": cert}
	require.Contains(t, suite.Problems(t, Sink{}, config.With(suite.Map{"bucket": "missing"})), "NoSuchBucket")
	require.Equal(t, "delivered", suite.Deliver(t, suite.OpenSink(t, Sink{}, suite.Instance(t, config)), suite.Batch(1, "{}")))
}

func TestOpenClassifiesResponsesAndRejectsAServerThatOverwrites(t *testing.T) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	for status, want := range map[int]string{200: "ignores If-None-Match", 403: "status 403", 409: "status 409", 503: "status 503"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }))
		_, err := Sink{}.Open(t.Context(), suite.Instance(t, s3test.Config(server.Listener.Addr().String(), "ndjson")))
		server.Close()
		require.ErrorContains(t, err, want)
		require.Equal(t, status != 403, plugin.ClassOf(err) == plugin.ClassTransient, "%v", err)
	}
}

func TestNDJSONAndDigestKeepTheirFormat(t *testing.T) {
	batch := suite.Batch(0, "{\n}")
	d := batch.Deliveries[0]
	d.Seq, d.ChannelSeq = 1799414564000007, 8
	d.Event.Extensions = []*plugin.Extension{{Name: seqAttribute, Value: "of another channel"}, {Name: markAttribute, Value: "too"}}
	object, err := ndjson{}.encode(nil, batch.Deliveries, nil, nil)
	require.NoError(t, err)
	require.Equal(t, `{"specversion":"1.0","id":"0","source":"/test","type":"test","data":{},"penstockseq":8,"penstockorder":"00001799414564000007"}`+"\n", string(object))

	const earlier = `{"id":"1","penstockseq":5}` + "\n" + `{"id":"2","penstockorder":"00000000000000000009","penstockseq":6}` + "\n"
	marks, err := ndjson{}.seqs(append([]byte(earlier), object...))
	require.NoError(t, err)
	require.Equal(t, []uint64{5, 6, d.Seq}, marks, "a line of 0.3.0 has no mark, unless a producer has set that attribute")

	require.Equal(t, "cd2662154e6d76b2b2b92e70c0cac3ccf534f9b74eb5b89819ec509083d00a50", digestOf([]uint64{1}))
}
