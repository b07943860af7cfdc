package s3

import (
	"bytes"
	"fmt"
	"testing"

	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/s3test"
	"penstock/connect/internal/suite"
)

func BenchmarkS3Out(b *testing.B) {
	config := s3test.Config(s3test.New(b).Addr, "ndjson")
	s, err := newSink(b.Context(), suite.Instance(b, config))
	require.NoError(b, err)
	suite.BenchmarkSink(b, "s3", config, func(first int, events [][]byte) error {
		_, err := s.bucket.client.PutObject(b.Context(), &sdk.PutObjectInput{
			Bucket:      new(s3test.Bucket),
			Key:         new(fmt.Sprint("plain", first)),
			IfNoneMatch: new("*"),
			Body:        bytes.NewReader(bytes.Join(events, []byte("\n"))),
		})
		return err
	})
}
