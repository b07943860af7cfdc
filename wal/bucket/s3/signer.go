package s3

import (
	"context"
	"net/http"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/service/s3"
)

// portableSigner signs requests so that Google Cloud Storage accepts them too. Google changes Accept-Encoding before it checks
// the signature, and rejects the SDK's parameter x-id, which only repeats the name of the operation.
type portableSigner struct{ s3.HTTPSignerV4 }

// SignHTTP implements s3.HTTPSignerV4.
func (s portableSigner) SignHTTP(ctx context.Context, credentials aws.Credentials, r *http.Request, payloadHash, service, region string,
	at time.Time, options ...func(*v4.SignerOptions),
) error {
	query := r.URL.Query()
	query.Del("x-id")
	r.URL.RawQuery = query.Encode()

	// The header is still sent, because net/http would otherwise ask for gzip.
	r.Header.Del("Accept-Encoding")
	defer r.Header.Set("Accept-Encoding", "identity")

	return s.HTTPSignerV4.SignHTTP(ctx, credentials, r, payloadHash, service, region, at, options...)
}
