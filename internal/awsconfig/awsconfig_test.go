package awsconfig

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"penstock/plugin/signin/awsguard"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/stretchr/testify/require"
)

// retrieve gets credentials from a container's endpoint that gives this response.
func retrieve(t *testing.T, status int, body string) (aws.Credentials, error) {
	t.Helper()
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}))
	defer endpoint.Close()

	// These sources would take precedence over the endpoint.
	for _, name := range []string{"AWS_PROFILE", "AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_CONFIG_FILE", os.DevNull)
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", endpoint.URL)

	cfg, transport, err := Load(t.Context(), "")
	require.NoError(t, err)
	defer transport.CloseIdleConnections()
	return cfg.Credentials.Retrieve(t.Context())
}

func TestNullFromTheCredentialsEndpointIsAnError(t *testing.T) {
	for _, status := range []int{http.StatusOK, http.StatusNotFound, http.StatusInternalServerError} {
		for _, body := range []string{"null", " null\n", "null {}"} {
			_, err := retrieve(t, status, body)
			require.ErrorIs(t, err, awsguard.ErrInvalidResponse, "%d %q", status, body)
		}
	}
}

func TestOtherResponsesOfTheCredentialsEndpointPassUnchanged(t *testing.T) {
	keys, err := retrieve(t, http.StatusOK, `{"AccessKeyId": "ROLE", "SecretAccessKey": "secret"}`)
	require.NoError(t, err)
	require.Equal(t, "ROLE", keys.AccessKeyID)

	_, err = retrieve(t, http.StatusNotFound, `{"code": "NotFound", "message": "no role"}`)
	require.ErrorContains(t, err, "no role")
}
