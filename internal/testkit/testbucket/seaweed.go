package testbucket

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
)

// SeaweedFS starts the given weed program. It checks signatures, and shares no code with versitygw.
func SeaweedFS(t testing.TB, program string) *Server {
	dir := t.TempDir()
	identities := fmt.Sprintf(`{"identities":[{"name":"test","actions":["Admin","Read","Write","List"],
		"credentials":[{"accessKey":%q,"secretKey":%q}]}]}`, accessKey, secretKey)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "identities.json"), []byte(identities), 0o600))

	cmd := exec.Command(program, "server", "-s3", "-ip=127.0.0.1", "-dir="+dir, "-s3.config="+dir+"/identities.json",
		"-s3.port.iceberg=0", "-volume.max=200", "-master.volumeSizeLimitMB=64")
	first := launch.Ports(t, 8)
	for i, part := range []string{"s3", "master", "volume", "filer"} {
		cmd.Args = append(cmd.Args, fmt.Sprintf("-%s.port=%d", part, first+2*i), fmt.Sprintf("-%s.port.grpc=%d", part, first+2*i+1))
	}
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	s := behindProxy(t, cmd, launch.Addr(first))

	client := s3.New(s3.Options{
		BaseEndpoint:     &s.URL,
		UsePathStyle:     true,
		Region:           "us-east-1",
		RetryMaxAttempts: 1,
		Credentials:      credentials.NewStaticCredentialsProvider(accessKey, secretKey, ""),
	})

	// The first writes after a start fail, so wait for one that succeeds.
	require.Eventually(t, func() bool {
		_, _ = client.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: new(Name)})
		_, err := client.PutObject(t.Context(), &s3.PutObjectInput{
			Bucket: new(Name),
			Key:    new("ready"),
			Body:   strings.NewReader("x"),
		})
		return err == nil
	}, 2*time.Minute, 100*time.Millisecond, "SeaweedFS takes writes")

	_, err := client.DeleteObject(t.Context(), &s3.DeleteObjectInput{Bucket: new(Name), Key: new("ready")})
	require.NoError(t, err)
	return s
}
