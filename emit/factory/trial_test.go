package factory

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vnet"
)

func webhookEmitter(url string) spec.Emitter {
	return spec.Emitter{
		Name:        "crm",
		Kind:        spec.KindWebhook,
		Concurrency: 1,
		Webhook:     &spec.Webhook{URL: url, Timeout: spec.Duration(5 * time.Second)},
	}
}

// Try lets an operator test a destination. It sends one event of the type TestEventType, never retries, and describes the
// response.
func TestATestOfAWebhookSendsOneMarkedEventAndReportsTheResponse(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		// The receiver responds with the status in the event's id, or not at all.
		var requests atomic.Int32
		receiver := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			requests.Add(1)
			assert.Equal(t, TestEventType, r.Header.Get("ce-type"))

			// A server notices that its client has gone only once it has read the body.
			_, _ = io.Copy(io.Discard, r.Body)
			if status, err := strconv.Atoi(r.Header.Get("ce-id")); err == nil {
				w.WriteHeader(status)
			} else {
				<-r.Context().Done()
			}
		}))
		e := webhookEmitter(receiver.URL)
		deps := Deps{Network: bubble.Network(t)}

		for id, reason := range map[string]string{"202": "responded with 202", "503": "503", "silent": "no response in time"} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			res := Try(ctx, e, deps, TestEvent(id, "", nil))
			cancel()
			require.Equal(t, id == "202", res.OK, id)
			require.EqualValues(t, 1, requests.Swap(0), id)
			require.Contains(t, res.Reason, reason)
		}
	})
}

var errRejected = errors.New("connection refused")

// rejectingNetwork rejects each connection that the dialer itself allows.
type rejectingNetwork struct{ vnet.Network }

func (rejectingNetwork) Dial(_ context.Context, d *net.Dialer, addr string) (net.Conn, error) {
	if d.Control == nil {
		return nil, errRejected
	}
	return nil, &net.OpError{Op: "dial", Err: cmp.Or(d.Control("tcp4", addr, nil), errRejected)}
}

func TestAPrivateAddressIsDeniedIfTheNodeOrTheEmitterSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct{ node, emitter bool }{
			{node: false, emitter: false},
			{node: true, emitter: false},
			{node: false, emitter: true},
		} {
			e := webhookEmitter("http://10.0.0.1/")
			e.Webhook.DenyPrivate = c.emitter
			res := Try(t.Context(), e, Deps{Network: rejectingNetwork{}, DenyPrivate: c.node}, TestEvent("id", "", nil))
			require.Equal(t, c.node || c.emitter, strings.Contains(res.Reason, "private"), res.Reason)
		}
	})
}

func fileEmitter(dir string) spec.Emitter {
	return spec.Emitter{Kind: spec.KindFile, File: &spec.File{Directory: dir}}
}

// Try lets an operator test a destination. For these emitters it only checks the configuration. The table is keyed by the
// expected reason, and ClassNone means success.
func TestATestOfOtherDestinationsGivesAReasonAndWritesNothing(t *testing.T) {
	data := t.TempDir()
	require.NoError(t, os.Mkdir(data+"/out", 0o700))
	require.NoError(t, os.WriteFile(data+"/file", nil, 0o600))

	for reason, c := range map[string]struct {
		emitter spec.Emitter
		class   delivery.Class
	}{
		"out is a directory":      {fileEmitter("out"), delivery.ClassNone},
		"new does not exist yet":  {fileEmitter("new"), delivery.ClassNone},
		"file is not a directory": {fileEmitter("file"), delivery.ClassPermanent},
		"file/below":              {fileEmitter("file/below"), delivery.ClassTransient},
		"reserved":                {fileEmitter("wal"), delivery.ClassPermanent},
		"not configured":          {spec.Emitter{Kind: spec.KindWebhook}, delivery.ClassPermanent},
		"has no destination":      {spec.Emitter{Kind: spec.KindQueue}, delivery.ClassNone},
		"standard output":         {spec.Emitter{Kind: spec.KindStdout}, delivery.ClassNone},
	} {
		res := Try(t.Context(), c.emitter, Deps{DataDir: data}, TestEvent("id", "", nil))
		require.Equal(t, c.class == delivery.ClassNone, res.OK, reason)
		require.Equal(t, c.class, res.Class, reason)
		require.Contains(t, res.Reason, reason)
	}
	require.NoDirExists(t, data+"/new")
}
