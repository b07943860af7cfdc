package s3

import (
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/internal/testkit/testbucket"
	"penstock/wal/bucket"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// open returns a Store for the named bucket, with the test server's credentials in the environment.
func open(t *testing.T, server *testbucket.Server, name string) *Store {
	for _, pair := range testbucket.Env {
		key, value, _ := strings.Cut(pair, "=")
		t.Setenv(key, value)
	}
	t.Setenv("AWS_MAX_ATTEMPTS", "5") // must have no effect

	s, err := Open(t.Context(), Config{Bucket: name, Prefix: "a/b", Endpoint: server.URL})
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s
}

func TestTheProbeRejectsAMissingBucketAndIgnoredConditions(t *testing.T) {
	server := testbucket.InMemory(t)
	probe := func(name string) error {
		_, err := bucket.Open(t.Context(), open(t, server, name), bucket.NewMetrics(nil), slog.New(slog.DiscardHandler))
		return err
	}

	require.NoError(t, probe(testbucket.Name))
	require.ErrorContains(t, probe("other"), "NoSuchBucket")

	// A store that ignores either condition can't keep two writers apart.
	for _, header := range []string{"If-None-Match", "If-Match"} {
		server.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
			r.Header.Del(header)
			server.ServeHTTP(w, r)
		})
		require.ErrorIs(t, probe(testbucket.Name), bucket.ErrUnsuited)
	}
}

// Only a real S3 answer may count as "condition failed" or "not found", because the log acts on those. Anything else is
// a plain error, and retrying it is left to the caller.
func TestOtherResponsesAreNeitherDefiniteNorRetried(t *testing.T) {
	server := testbucket.InMemory(t)
	s := open(t, server, testbucket.Name)

	// These responses have neither an ETag nor an S3 error code, as if a proxy had sent them.
	for _, status := range []int{200, 302, 403, 404, 409, 500, 503} {
		var requests atomic.Int32
		server.Inject(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			requests.Add(1)
			w.Header().Set("Location", r.URL.Path)
			w.WriteHeader(status)
		})

		_, put := s.Put(t.Context(), "key", []byte("x"), bucket.Absent)
		_, _, get := s.Get(t.Context(), "key", func() {})
		for _, err := range []error{put, get} {
			require.Error(t, err, status)
			require.NotErrorIs(t, err, bucket.ErrCondition, status)
			require.NotErrorIs(t, err, bucket.ErrNotFound, status)
		}
		require.EqualValues(t, 2, requests.Load(), "status %d: one PUT and one GET", status)
	}
}

func TestListGoesThroughAllPages(t *testing.T) {
	server := testbucket.InMemory(t)
	s := open(t, server, testbucket.Name)
	for i := range 3 {
		_, err := s.Put(t.Context(), fmt.Sprint("log/", i), []byte("abc"), bucket.Absent)
		require.NoError(t, err)
	}

	// With two keys per page, the third is alone on the last one.
	server.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		r.URL.RawQuery += "&max-keys=2"
		server.ServeHTTP(w, r)
	})

	_, page, err := s.List(t.Context(), "", "")
	require.NoError(t, err)
	rest, page, err := s.List(t.Context(), "", page)
	require.NoError(t, err)
	require.Equal(t, []bucket.Listed{{Key: "log/2", Bytes: 3}}, rest)
	require.Empty(t, page)
}

func TestGetReportsProgressBeforeTheObjectIsComplete(t *testing.T) {
	server := testbucket.InMemory(t)

	// The server sends the second half only after the client has reported progress.
	reported := make(chan struct{})
	server.Inject(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("ETag", `"1"`)
		fmt.Fprint(w, "first")
		w.(http.Flusher).Flush()
		select {
		case <-reported:
			fmt.Fprint(w, " second")
		case <-time.After(30 * time.Second):
		}
	})

	data, _, err := open(t, server, testbucket.Name).Get(t.Context(), "key", sync.OnceFunc(func() { close(reported) }))
	require.NoError(t, err)
	require.Equal(t, "first second", string(data))
}

func TestErrorsNameTheOperationAndTheCauseWithoutRequestIDs(t *testing.T) {
	server := testbucket.InMemory(t)
	s := open(t, server, testbucket.Name)
	server.Inject(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, "<Error><Code>AccessDenied</Code><Message>Access Denied</Message><RequestId>1</RequestId></Error>")
	})

	_, _, err := s.List(t.Context(), "", "")
	require.EqualError(t, err, "the store rejected the request: ListObjectsV2: 403 AccessDenied: Access Denied")

	server.Inject(func(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) })
	_, _, err = s.List(t.Context(), "", "")
	require.ErrorContains(t, err, "ListObjectsV2: request send failed")
}

func TestAWriteOfAnyVersionWorksWithoutConditions(t *testing.T) {
	server := testbucket.InMemory(t)
	s := open(t, server, testbucket.Name)

	// This store supports no conditional writes.
	server.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Header.Get("If-None-Match") != "" || r.Header.Get("If-Match") != "" {
			w.WriteHeader(http.StatusNotImplemented)
			return
		}
		server.ServeHTTP(w, r)
	})

	for range 2 {
		_, err := s.Put(t.Context(), "key", []byte("x"), bucket.Any)
		require.NoError(t, err)
	}
}

func TestRewrittenCredentialsAreLoadedAfterARejection(t *testing.T) {
	server := testbucket.InMemory(t)
	open(t, server, testbucket.Name) // This sets the environment.

	file := filepath.Join(t.TempDir(), "credentials")
	writeKey := func(id string) {
		require.NoError(t, os.WriteFile(file, []byte("[default]\naws_access_key_id="+id+"\naws_secret_access_key=x\n"), 0o600))
	}
	writeKey("OLD")
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)

	s, err := Open(t.Context(), Config{Bucket: testbucket.Name, Prefix: "a", Endpoint: server.URL})
	require.NoError(t, err)
	defer s.Close()
	server.Inject(func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		if !strings.Contains(r.Header.Get("Authorization"), "Credential=NEW/") {
			http.Error(w, "<Error><Code>ExpiredToken</Code></Error>", http.StatusBadRequest)
		}
	})

	require.ErrorIs(t, s.Delete(t.Context(), "key"), bucket.ErrRejected)

	writeKey("NEW")
	s.credentials.loaded = time.Time{} // as if reloadInterval had passed

	// This request still uses the old key, and its rejection causes the reload.
	err = s.Delete(t.Context(), "key")
	require.Error(t, err)
	require.NotErrorIs(t, err, bucket.ErrRejected, "the caller should try again")
	require.NoError(t, s.Delete(t.Context(), "key"))
}

func TestRequestsLeaveOutWhatGoogleCloudStorageRejects(t *testing.T) {
	server := testbucket.InMemory(t)
	s := open(t, server, testbucket.Name)
	server.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if strings.Contains(r.Header.Get("Authorization"), "accept-encoding") || r.URL.Query().Has("x-id") {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		server.ServeHTTP(w, r)
	})

	_, err := s.Put(t.Context(), "a b/key", []byte("abc"), bucket.Any)
	require.NoError(t, err)

	listed, _, err := s.List(t.Context(), "a b/", "")
	require.NoError(t, err)
	require.Equal(t, []bucket.Listed{{Key: "a b/key", Bytes: 3}}, listed)

	data, _, err := s.Get(t.Context(), "a b/key", func() {})
	require.NoError(t, err)
	require.Equal(t, "abc", string(data))
	require.NoError(t, s.Delete(t.Context(), "a b/key"))
}
