package s3test

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

// NewSeaweedFS starts a second kind of store, which shares no code with versitygw. It has no Dir.
func NewSeaweedFS(t testing.TB) *Server {
	s := &Server{t: t, Addr: suite.FreeAddr(t)}
	data := t.TempDir()

	identities := filepath.Join(data, "identities.json")
	require.NoError(t, os.WriteFile(identities, suite.JSON(t, suite.Map{"identities": []suite.Map{{
		"name":        "test",
		"actions":     []string{"Admin", "Read", "Write", "List"},
		"credentials": []suite.Map{{"accessKey": AccessKey, "secretKey": SecretKey}},
	}}}), 0o600))

	argv := []string{
		suite.Installed(t, "seaweedfs") + "/bin/weed", "server", "-s3", "-ip=127.0.0.1", "-dir=" + data, "-s3.config=" + identities,
		"-s3.port=" + portOf(s.Addr), "-s3.port.iceberg=0", "-volume.max=200", "-master.volumeSizeLimitMB=64", "-volume.preStopSeconds=0",
	}
	for _, flag := range strings.Fields("s3.port.grpc master.port master.port.grpc volume.port volume.port.grpc filer.port filer.port.grpc") {
		argv = append(argv, "-"+flag+"="+portOf(suite.FreeAddr(t)))
	}

	s.Process = suite.NewProcess(t, argv...)
	s.Env = []string{"TMPDIR=" + data}
	s.Start()

	// The first writes after startup fail, so wait until one succeeds.
	suite.Eventually(t, "SeaweedFS", func() error {
		_, _ = s.client().CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: new(Bucket)})
		_, err := s.client().PutObject(t.Context(), &s3.PutObjectInput{
			Bucket: new(Bucket),
			Key:    new("_ready"),
			Body:   strings.NewReader("x"),
		})
		return err
	})
	return s
}

func portOf(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}

func (s *Server) client() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint:     new("http://" + s.Addr),
		UsePathStyle:     true,
		Region:           "us-east-1",
		RetryMaxAttempts: 1,
		Credentials:      credentials.NewStaticCredentialsProvider(AccessKey, SecretKey, ""),
	})
}

// download returns a new directory with a copy of each object. DuckDB's own S3 client is an extension that it would
// have to fetch from the internet.
func (s *Server) download() string {
	dir, client := s.t.TempDir(), s.client()
	for pages := s3.NewListObjectsV2Paginator(client, &s3.ListObjectsV2Input{Bucket: new(Bucket)}); pages.HasMorePages(); {
		page, err := pages.NextPage(s.t.Context())
		require.NoError(s.t, err)

		for _, object := range page.Contents {
			out, err := client.GetObject(s.t.Context(), &s3.GetObjectInput{Bucket: new(Bucket), Key: object.Key})
			require.NoError(s.t, err)
			body, err := io.ReadAll(out.Body)
			out.Body.Close()
			require.NoError(s.t, err)

			file := filepath.Join(dir, *object.Key)
			require.NoError(s.t, os.MkdirAll(filepath.Dir(file), 0o700))
			require.NoError(s.t, os.WriteFile(file, body, 0o600))
		}
	}
	return dir
}
