package s3

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/smithy-go"

	"penstock/internal/awsconfig"
)

// reloadInterval limits how often rejections cause a reload, which may be a request to another service.
const reloadInterval = 5 * time.Second

// credentials is an aws.CredentialsProvider that can start again from the SDK's default chain. The SDK reads the shared
// files only once, although another program may rewrite them. It is safe for concurrent use.
type credentials struct {
	region string

	// reloading is held during a reload, so that concurrent requests that were rejected all get its result.
	reloading sync.Mutex
	loaded    time.Time
	changed   time.Time

	mu       sync.Mutex
	provider aws.CredentialsProvider
}

// Retrieve implements aws.CredentialsProvider.
func (c *credentials) Retrieve(ctx context.Context) (aws.Credentials, error) {
	c.mu.Lock()
	provider := c.provider
	c.mu.Unlock()

	return provider.Retrieve(ctx)
}

// renewedSince loads the credentials again, and reports whether they have changed since the given time.
func (c *credentials) renewedSince(ctx context.Context, since time.Time) bool {
	c.reloading.Lock()
	defer c.reloading.Unlock()

	if time.Since(c.loaded) >= reloadInterval {
		c.loaded = time.Now()
		if c.reload(ctx) {
			c.changed = time.Now()
		}
	}
	return c.changed.After(since)
}

// reload reports whether it has found other credentials. If it finds none, the store's rejection is the error to report.
func (c *credentials) reload(ctx context.Context) bool {
	shared, transport, err := awsconfig.Load(ctx, c.region)
	if err != nil {
		return false
	}
	defer transport.CloseIdleConnections()

	found, err := shared.Credentials.Retrieve(ctx)
	if err != nil {
		return false
	}
	if current, err := c.Retrieve(ctx); err == nil && sameKeys(current, found) {
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.provider = shared.Credentials
	return true
}

func sameKeys(a, b aws.Credentials) bool {
	return a.AccessKeyID == b.AccessKeyID && a.SecretAccessKey == b.SecretAccessKey && a.SessionToken == b.SessionToken
}

// credentialCodes are the error codes with which stores reject credentials that were once valid.
var credentialCodes = []string{
	"AccessDenied",
	"ExpiredToken",
	"InvalidAccessKeyId",
	"InvalidToken",
	"InvalidTokenId",
	"SignatureDoesNotMatch",
	"TokenRefreshRequired",
}

func blamesCredentials(err error) bool {
	api, ok := errors.AsType[smithy.APIError](err)
	return ok && slices.Contains(credentialCodes, api.ErrorCode())
}
