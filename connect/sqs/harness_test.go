package sqs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

// server is one queue in the emulator kumo, behind a gateway. The gateway adds the rejections that kumo lacks. It also
// restarts in kumo's place, because kumo loses messages in flight when it restarts.
type server struct {
	t               *testing.T
	kumo, addr, url string
	gateway         *http.Server
}

func startServer(t *testing.T, queueName string) *server {
	systems.Only(t)
	t.Parallel()
	s := &server{t: t, addr: suite.FreeAddr(t)}
	kumo := suite.NewProcess(t, suite.Binary(t, "kumo"))
	kumo.Start()
	var created struct{ QueueURL string }
	suite.Eventually(t, "kumo", func() error {
		s.kumo = strings.TrimSpace(kumo.Log())
		return s.call(t.Context(), "CreateQueue", suite.Map{"QueueName": queueName, "Attributes": suite.Map{"VisibilityTimeout": "2"}}, &created)
	})
	s.url = created.QueueURL
	s.start()
	t.Cleanup(s.stop)
	return s
}

func (s *server) start() {
	listener, err := net.Listen("tcp", s.addr)
	require.NoError(s.t, err)
	s.gateway = &http.Server{Handler: s}
	go s.gateway.Serve(listener)
}

func (s *server) stop() { s.gateway.Close() }

func (s *server) config(more suite.Map) suite.Map {
	return suite.Map{
		"queue_url": s.url, "region": "us-east-1", "endpoint": "http://" + s.addr,
		"access_key_id": "app", "secret_access_key": suite.Secret("hunter2"),
	}.With(more)
}

// call asks kumo directly, without the SDK that the connector uses.
func (s *server) call(ctx context.Context, action string, in suite.Map, out any) error {
	body := suite.JSON(s.t, suite.Map{"QueueUrl": s.url}.With(in))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, s.kumo, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header = http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Content-Type": {"application/x-amz-json-1.0"}}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", action, resp.Status)
	}
	return json.NewDecoder(resp.Body).Decode(out)
}

// ServeHTTP rejects an unknown access key, and each entry whose body contains an error code.
func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var in, out suite.Map
	if err := json.NewDecoder(r.Body).Decode(&in); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if !strings.Contains(r.Header.Get("Authorization"), "Credential=app/") {
		http.Error(w, `{"__type":"InvalidClientTokenId","message":"unknown access key"}`, http.StatusForbidden)
		return
	}
	entries, _ := in["Entries"].([]any)
	var failed []suite.Map
	for _, code := range []string{"InvalidMessageContents", "InternalError"} {
		entries = slices.DeleteFunc(entries, func(e any) bool {
			entry := e.(map[string]any)
			rejected := strings.Contains(fmt.Sprint(entry["MessageBody"]), code)
			if rejected {
				failed = append(failed, suite.Map{"Id": entry["Id"], "Code": code})
			}
			return rejected
		})
	}
	if len(entries) > 0 || len(failed) == 0 {
		action := strings.TrimPrefix(r.Header.Get("X-Amz-Target"), "AmazonSQS.")
		if err := s.call(r.Context(), action, in.With(suite.Map{"Entries": entries}), &out); err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
	}
	if len(failed) > 0 {
		out = suite.Map{"Successful": out["Successful"], "Failed": failed}
	}
	_ = json.NewEncoder(w).Encode(out)
}

func (s *server) send(body string) error {
	return s.call(context.Background(), "SendMessage", suite.Map{"MessageBody": body}, new(any))
}

// ids receives all visible messages, and hides them for an hour.
func (s *server) ids() (ids []string) {
	for {
		var out struct{ Messages []struct{ Body string } }
		require.NoError(s.t, s.call(s.t.Context(), "ReceiveMessage", suite.Map{"MaxNumberOfMessages": 10, "VisibilityTimeout": 3600}, &out))
		if len(out.Messages) == 0 {
			return ids
		}
		for _, m := range out.Messages {
			var e struct{ ID string }
			require.NoError(s.t, json.Unmarshal([]byte(m.Body), &e))
			ids = append(ids, e.ID)
		}
	}
}
