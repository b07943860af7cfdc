package s3

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/awsconfig"
	"penstock/plugin"
)

// bucketAt returns a bucket whose requests go to handle.
func bucketAt(t *testing.T, name string, handle http.HandlerFunc) bucket {
	server := httptest.NewServer(handle)
	t.Cleanup(server.Close)

	b, err := newBucket(t.Context(), settings{
		Settings:  awsconfig.Settings{Region: "us-west-2", Endpoint: server.URL, AccessKeyID: "id", SecretAccessKey: "secret"},
		Bucket:    name,
		Prefix:    "lake/orders-",
		PathStyle: true,
	})
	require.NoError(t, err)
	return b
}

func TestThrottlingIsTransientAndOnlyRejectedCredentialsAreAuth(t *testing.T) {
	for _, test := range []struct {
		status int
		code   string
		want   plugin.Class
	}{
		{503, "SlowDown", plugin.ClassTransient},
		{403, "RequestLimitExceeded", plugin.ClassTransient},
		{400, "KMS.ThrottlingException", plugin.ClassTransient},
		{400, "BadDigest", plugin.ClassTransient},
		{403, "InvalidAccessKeyId", plugin.ClassAuth},
		{400, "ExpiredToken", plugin.ClassAuth},
		{400, "InvalidToken", plugin.ClassAuth},
	} {
		b := bucketAt(t, "lake", func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(test.status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", test.code)
		})

		err := b.create(t.Context(), "a", "text/plain", "", []byte("a"))
		require.ErrorContains(t, err, test.code)
		require.Equal(t, test.want, plugin.ClassOf(err), test.code)
	}
}

func TestNoRequestHasWhatGoogleChangesOrRejects(t *testing.T) {
	b := bucketAt(t, "lake", func(_ http.ResponseWriter, r *http.Request) {
		assert.NotContains(t, r.Header.Get("Authorization"), "accept-encoding", r.Method)
		assert.NotContains(t, r.URL.Query(), "x-id", r.Method)
		assert.Equal(t, "identity", r.Header.Get("Accept-Encoding"), "a compressed object must be read as it is stored")
	})

	require.NoError(t, b.create(t.Context(), "a", "text/plain", "", []byte("a")))
	_, err := b.digest(t.Context(), "a")
	require.NoError(t, err)
	_, err = b.read(t.Context(), "a")
	require.NoError(t, err)
	require.NoError(t, b.list(t.Context()))
}

func TestADirectoryBucketGetsOnlyWhatItSupports(t *testing.T) {
	b := bucketAt(t, "lake--usw2-az1--x-s3", func(w http.ResponseWriter, r *http.Request) {
		switch query := r.URL.Query(); {
		case query.Has("session"):
			fmt.Fprint(w, `<CreateSessionResult><Credentials><AccessKeyId>a</AccessKeyId><SecretAccessKey>b</SecretAccessKey>
				<SessionToken>c</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></CreateSessionResult>`)
		case r.Method == http.MethodPut:
			assert.Empty(t, r.Header.Get("Content-MD5"))
			assert.Equal(t, "y/Q5Jg==", r.Header.Get("X-Amz-Checksum-Crc32")) // CBF43926, the check value of CRC-32
			assert.Contains(t, r.Header.Get("Authorization"), "x-amz-checksum-crc32", "the checksum must be signed")
		default:
			assert.Equal(t, "lake/", query.Get("prefix"))
		}
	})

	require.NoError(t, b.create(t.Context(), "a", "text/plain", "", []byte("123456789")))
	require.NoError(t, b.list(t.Context()))
}
