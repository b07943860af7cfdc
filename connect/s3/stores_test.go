package s3

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"encoding/pem"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parquet-go/parquet-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/columns"
	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// plainStore keeps each body as it arrives, like a store that knows nothing of aws-chunked. change may damage it.
func plainStore(t *testing.T, change func([]byte) []byte) (config suite.Map, objects *sync.Map) {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	objects = new(sync.Map)
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if stored, ok := objects.Load(r.URL.Path); r.Method != http.MethodPut && ok {
			_, _ = w.Write(stored.([]byte))
			return
		}
		body, _ := io.ReadAll(r.Body)
		sum := md5.Sum(body)
		assert.Equal(t, base64.StdEncoding.EncodeToString(sum[:]), r.Header.Get("Content-MD5"))
		assert.Regexp(t, `SignedHeaders=\S*content-md5`, r.Header.Get("Authorization"), "only this header ties the body to the signature")
		assert.Empty(t, r.Header.Get("Content-Encoding"))
		if _, exists := objects.LoadOrStore(r.URL.Path, change(body)); exists {
			w.WriteHeader(http.StatusPreconditionFailed)
		}
	}))
	t.Cleanup(server.Close)
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	return s3test.Config("", "ndjson").With(suite.Map{"endpoint": server.URL, "tls": suite.Map{"ca": string(ca)}}), objects
}

func TestAStoreGetsAPlainBodyOverTLS(t *testing.T) {
	config, objects := plainStore(t, bytes.Clone)
	require.Equal(t, "delivered", suite.Deliver(t, suite.OpenSink(t, Sink{}, suite.Instance(t, config)), suite.Batch(1, "7")))
	object, _ := objects.Load("/lake/batch1.ndjson")
	require.JSONEq(t, `{"specversion":"1.0","id":"1","source":"/test","type":"test","data":7,"penstockseq":1,"penstockorder":"00000000000000000001"}`, string(object.([]byte)))
}

func TestTheProbeFindsAStoreThatChangesBodies(t *testing.T) {
	config, _ := plainStore(t, func(body []byte) []byte { return bytes.ToUpper(body) })
	_, err := Sink{}.Open(t.Context(), suite.Instance(t, config))
	require.ErrorContains(t, err, "other bytes")
}

func TestALongStringIsInAParquetObjectOnlyAsData(t *testing.T) {
	long := strings.Repeat("z", 500_000)
	batch := suite.Batch(1, `{"s":"`+long+`"}`)
	var versions columns.Versions
	set, err := columns.Parse(suite.JSON(t, suite.Schema(suite.Map{"s": "string"})))
	require.NoError(t, err)
	versions.Put("", set)
	object, err := parquetFormat{}.encode(nil, batch.Deliveries, versions.Layout(batch.Deliveries), nil)
	require.NoError(t, err)
	require.Less(t, len(object), 60_000)

	file, err := parquet.OpenFile(bytes.NewReader(object), int64(len(object)))
	require.NoError(t, err)
	for _, index := range file.ColumnIndexes() {
		require.True(t, index.NullPages[0] || len(index.MaxValues[0]) > 0, "a reader would skip this page")
	}
}

func TestDuckDBReadsTheFolderOfADayFromBothStores(t *testing.T) {
	systems.Only(t)
	midnight := time.Date(2026, 3, 5, 0, 0, 0, 0, time.UTC)
	batch := func(first int, times ...time.Duration) *plugin.SinkBatch {
		b := suite.Batch(first, strings.Fields(strings.Repeat("{} ", len(times)))...)
		for i, d := range b.Deliveries {
			d.AcceptedUnixNano = midnight.Add(times[i]).UnixNano()
		}
		return b
	}
	writeAndQuery := func(t *testing.T, server *s3test.Server) {
		for extension, more := range map[string]suite.Map{
			"parquet": {"format": "parquet"}, "ndjson.gz": {"compression": "gzip"}, "ndjson.zst": {"compression": "zstd"},
		} {
			config := s3test.Config(server.Addr, "ndjson").With(more).With(suite.Map{"prefix": "orders/", "folders": "day"})
			sink := suite.OpenSink(t, Sink{}, suite.Instance(t, config))
			overnight := batch(1, -time.Second, -1, 0, time.Second)
			replay := &plugin.SinkBatch{CompactionId: overnight.CompactionId, Deliveries: overnight.Deliveries[3:]}
			require.Equal(t, "delivered", suite.Deliver(t, sink, replay))
			require.Equal(t, "delivered delivered delivered already_there", suite.Deliver(t, sink, overnight))
			require.Equal(t, "already_there", suite.Deliver(t, sink, replay))
			require.Equal(t, "delivered delivered", suite.Deliver(t, sink, batch(5, time.Hour, 23*time.Hour)))

			require.Equal(t, "4", server.Query(`SELECT count(*) FROM 'orders/date=2026-03-05/*.`+extension+`'`), extension)
			require.Equal(t, "2026-03-04,2\n2026-03-05,4", server.Query(`SELECT date, count(*) FROM 'orders/*/*.`+extension+`' GROUP BY 1 ORDER BY 1`))
		}
	}
	t.Run("versitygw", func(t *testing.T) { writeAndQuery(t, s3test.New(t)) })
	t.Run("SeaweedFS", func(t *testing.T) {
		systems.OnlyInAll(t)
		writeAndQuery(t, s3test.NewSeaweedFS(t))
	})
}

func TestAReplayedDeadLetterHasTheFolderOfItsFirstAttempt(t *testing.T) {
	systems.Only(t)
	server, c := s3test.New(t), suite.StartCluster(t)
	proxy := suite.NewProxy(t, server.Addr)
	lake := c.Emitter("s3", s3test.Config(proxy.Addr, "ndjson").With(suite.Map{"folders": "hour"}))
	c.Apply(suite.Map{"emitters": []suite.Map{lake.With(suite.Map{"retry": suite.Map{"max_attempts": 1}, "dead_letter": suite.Map{"max_retries": 0}})}})
	require.NoError(t, c.Send([]suite.Map{suite.Event(1)}))
	c.WaitDelivered(1)

	var sending sync.WaitGroup
	sending.Go(func() { assert.NoError(t, c.Send([]suite.Map{suite.Event(2)})) })
	proxy.LoseResponse("PUT /") // the batch lingers for longer than this takes to begin
	sending.Wait()
	c.WaitFor("a dead letter", func(l suite.Ledger) bool { return l.Emitters[0].Dead == 1 })
	out, err := c.Run("dlq", "replay", "test/out", "--wait", "--yes")
	require.NoError(t, err, out)
	require.Equal(t, "1,true\n2,true", server.Query(`SELECT id, date > '2020-01-01' AND hour::int < 24 FROM '*/*/*.ndjson' ORDER BY 1`))
}
