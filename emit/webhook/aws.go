package webhook

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/encoding/httpbinding"

	"penstock/internal/awsconfig"
	"penstock/internal/spec"
	"penstock/plugin/signin"
)

// ErrNodeRole means that a webhook asks for the node's own AWS credentials, which the node does not allow.
var ErrNodeRole = errors.New("webhook.aws has no access key, and the node's emitters.aws_node_role does not allow its own credentials")

// awsSignIn signs requests with Signature Version 4.
type awsSignIn struct {
	spec     spec.AWS
	sink     *Sink
	nodeRole bool    // may be used
	sts      *issuer // nil without a role to assume
}

func newAWS(s *Sink, cfg Config) (a *awsSignIn, err error) {
	a = &awsSignIn{spec: *cfg.Webhook.AWS, sink: s, nodeRole: cfg.AWSNodeRole}
	if a.spec.RoleARN == "" {
		return a, nil
	}

	if a.spec.STSURL == "" {
		endpoint, err := sts.NewDefaultEndpointResolverV2().ResolveEndpoint(context.Background(), sts.EndpointParameters{Region: &a.spec.Region})
		if err != nil {
			return nil, fmt.Errorf("find STS: %w", err)
		}
		a.spec.STSURL = endpoint.URI.String()
	}

	a.sts, err = newIssuer(s, cfg, "STS", a.spec.STSURL)
	return a, err
}

// credential returns the AWS keys for signing a request: those of the spec or of the node, or those of a role assumed with
// them.
func (a *awsSignIn) credential(ctx context.Context, t *target) (*credential, error) {
	keys := &credential{keyID: a.spec.AccessKeyID, secretKey: a.spec.SecretAccessKey, token: a.spec.SessionToken}
	externalID := a.spec.ExternalID
	if err := a.sink.expand(ctx, t, &keys.keyID, &keys.secretKey, &keys.token, &externalID); err != nil {
		return nil, err
	}

	usesNodeRole := a.spec.AccessKeyID == ""
	switch {
	case !keys.usable():
		return nil, errors.New("the access key or the session token of webhook.aws is too long, or contains a control character")
	case usesNodeRole && !a.nodeRole:
		return nil, ErrNodeRole
	case usesNodeRole && a.sts == nil:
		return a.sink.credentials.get(ctx, "the source of the node's AWS credentials", "", a.nodeKeys)
	case a.sts == nil:
		return keys, nil
	}

	inputs := strings.Join([]string{keys.keyID, keys.secretKey, keys.token, externalID}, "\x00")
	x := a.sts.newExchange(t)
	return a.sink.credentials.get(ctx, a.sts.name, inputs, func(ctx context.Context) (_ *credential, err error) {
		if usesNodeRole {
			if keys, err = a.nodeKeys(ctx); err != nil {
				return nil, err
			}
		}
		return a.assumeRole(ctx, x, keys, externalID)
	})
}

// nodeKeys gets the node's own credentials from the SDK's default chain. deny_private does not apply, because only the
// node's environment chooses the addresses, and they are often private. The SDK's error is not passed on, because it may
// quote the output of a credential process.
func (a *awsSignIn) nodeKeys(ctx context.Context) (*credential, error) {
	cfg, transport, err := awsconfig.Load(ctx, a.spec.Region)
	if err != nil {
		return nil, errors.New("the node's AWS configuration is invalid")
	}
	defer transport.CloseIdleConnections()

	keys, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, errors.New("the node finds no AWS credentials of its own")
	}

	got := &credential{
		keyID:     keys.AccessKeyID,
		secretKey: keys.SecretAccessKey,
		token:     keys.SessionToken,
		life:      signin.AssumedLife,
	}
	if keys.CanExpire {
		got.life = lifeUntil(keys.Expires)
	}
	return got, nil
}

// lifeUntil returns the time until expiry, or an assumed lifetime if expiry is zero. It trusts this node's clock, as every
// AWS signature does.
func lifeUntil(expiry time.Time) time.Duration {
	if expiry.IsZero() {
		return signin.AssumedLife
	}
	return time.Until(expiry)
}

// stsCodes are the errors of AssumeRole that say what to fix.
var stsCodes = []string{
	"AccessDenied", "ExpiredToken", "InvalidClientTokenId", "SignatureDoesNotMatch", "RegionDisabledException", "Throttling", "ValidationError",
}

func (a *awsSignIn) assumeRole(ctx context.Context, x *exchange, keys *credential, externalID string) (*credential, error) {
	x.secrets.hide("[session token]", keys.token)
	client := sts.New(sts.Options{
		Region:       a.spec.Region,
		BaseEndpoint: &a.spec.STSURL,
		HTTPClient:   x.client(),
		Retryer:      aws.NopRetryer{},
		Credentials:  credentials.NewStaticCredentialsProvider(keys.keyID, keys.secretKey, keys.token),
	})

	in := &sts.AssumeRoleInput{RoleArn: &a.spec.RoleARN, RoleSessionName: new("penstock")}
	if externalID != "" {
		in.ExternalId = &externalID
	}

	out, err := client.AssumeRole(ctx, in)
	if rejected, ok := errors.AsType[smithy.APIError](err); ok {
		if slices.Contains(stsCodes, rejected.ErrorCode()) {
			return nil, x.failure(rejected.ErrorCode(), rejected.ErrorMessage())
		}
		return nil, x.failure("", rejected.ErrorCode()+" "+rejected.ErrorMessage())
	}
	if err != nil || out.Credentials == nil {
		return nil, x.failure("", "")
	}

	got := &credential{
		keyID:     aws.ToString(out.Credentials.AccessKeyId),
		secretKey: aws.ToString(out.Credentials.SecretAccessKey),
		token:     aws.ToString(out.Credentials.SessionToken),
		life:      lifeUntil(aws.ToTime(out.Credentials.Expiration)),
	}
	if got.keyID == "" || got.secretKey == "" || !got.usable() {
		return nil, x.failure("", "")
	}
	return got, nil
}

// authorize signs req with AWS Signature Version 4.
func (a *awsSignIn) authorize(t *target, req *http.Request) error {
	sum := sha256.New()
	if err := copyBody(sum, req); err != nil {
		return fmt.Errorf("hash the body: %w", err)
	}
	bodyHash := hex.EncodeToString(sum.Sum(nil))
	req.Header.Set("X-Amz-Content-Sha256", bodyHash) // S3 and OpenSearch Serverless require it

	// S3 signs the decoded path, encoded once. The other services sign the path as it was sent, encoded again.
	isS3 := a.spec.Service == "s3" || strings.HasPrefix(a.spec.Service, "s3-")
	sent := req.URL.EscapedPath()
	if isS3 {
		sent = strictPath(req.URL)
		req.URL.RawPath = httpbinding.EscapePath(req.URL.Path, false)
	}

	// A signer caches its derived key by the key's id, so one that was kept would miss a corrected secret.
	signer := v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = isS3 })
	keys := aws.Credentials{
		AccessKeyID:     t.credential.keyID,
		SecretAccessKey: t.credential.secretKey,
		SessionToken:    t.credential.token,
	}
	if err := signer.SignHTTP(req.Context(), keys, req, bodyHash, a.spec.Service, a.spec.Region, time.Now()); err != nil {
		return fmt.Errorf("sign the request: %w", err)
	}

	req.URL.RawPath = sent
	t.hideAuthorization(req.Header)
	return nil
}

// strictPath encodes all but the unreserved characters of each segment, as the SDKs do. S3 would read + as a space.
func strictPath(u *url.URL) string {
	segments := strings.Split(u.EscapedPath(), "/")
	for i, segment := range segments {
		decoded, _ := url.PathUnescape(segment) // EscapedPath is always valid
		segments[i] = httpbinding.EscapePath(decoded, true)
	}
	return strings.Join(segments, "/")
}
