// Package s3 implements bucket.Store for Amazon S3 and compatible servers. It needs PutObject, GetObject,
// DeleteObject and ListObjectsV2, and for conditional writes If-None-Match and If-Match. The SDK's retries are off, because
// package bucket retries and counts requests itself.
package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go"

	"penstock/internal/awsconfig"
	"penstock/wal/bucket"
)

// Config names the place of a log.
type Config struct {
	Bucket string
	Prefix string // without a slash at either end
	// Region defaults to that of the AWS configuration, and then to us-east-1.
	Region string
	// Endpoint is the URL of a server other than Amazon's. The bucket's name then goes into the path.
	Endpoint string
}

// Store implements bucket.Store.
type Store struct {
	client      *s3.Client
	transport   *http.Transport
	credentials *credentials
	bucket      *string
	prefix      string
}

// Open finds credentials by the SDK's default chain. It sends no request to the bucket.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	shared, transport, err := awsconfig.Load(ctx, cfg.Region)
	if err != nil {
		return nil, err
	}
	if _, err := shared.Credentials.Retrieve(ctx); err != nil {
		return nil, fmt.Errorf("find AWS credentials in the environment, the shared files or the machine's role: %w", err)
	}

	keys := &credentials{region: cfg.Region, provider: shared.Credentials}
	client := s3.NewFromConfig(shared, func(o *s3.Options) {
		o.Credentials = keys
		o.HTTPSignerV4 = portableSigner{o.HTTPSignerV4}
		o.Retryer, o.RetryMaxAttempts = aws.NopRetryer{}, 0
		o.ContinueHeaderThresholdBytes = -1

		// Many compatible servers lack the newer checksums. Content-MD5 and the objects' own CRCs replace them.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired

		if cfg.Endpoint != "" {
			o.BaseEndpoint, o.UsePathStyle = &cfg.Endpoint, true
		}
	})

	return &Store{
		client:      client,
		transport:   transport,
		credentials: keys,
		bucket:      &cfg.Bucket,
		prefix:      cfg.Prefix + "/",
	}, nil
}

// Close closes idle connections.
func (s *Store) Close() { s.transport.CloseIdleConnections() }

// Put implements bucket.Store.
func (s *Store) Put(ctx context.Context, key string, data []byte, ifVersion string) (string, error) {
	sum := md5.Sum(data)
	in := &s3.PutObjectInput{
		Bucket:     s.bucket,
		Key:        aws.String(s.prefix + key),
		Body:       bytes.NewReader(data),
		ContentMD5: aws.String(base64.StdEncoding.EncodeToString(sum[:])),
	}
	switch ifVersion {
	case bucket.Any:
	case bucket.Absent:
		in.IfNoneMatch = aws.String("*")
	default:
		in.IfMatch = &ifVersion
	}

	began := time.Now()
	out, err := s.client.PutObject(ctx, in)
	err = s.failure(ctx, began, err)
	if errors.Is(err, bucket.ErrNotFound) { // If-Match on a missing object
		return "", bucket.ErrCondition
	}
	if err != nil {
		return "", err
	}
	return versionOf(out.ETag)
}

// versionOf rejects a response without an ETag, which may come from a proxy and not from the store.
func versionOf(etag *string) (string, error) {
	if aws.ToString(etag) == "" {
		return "", fmt.Errorf("%w: the response has no ETag", bucket.ErrRejected)
	}
	return *etag, nil
}

// Get implements bucket.Store.
func (s *Store) Get(ctx context.Context, key string, progress func()) ([]byte, string, error) {
	began := time.Now()
	out, err := s.client.GetObject(ctx, &s3.GetObjectInput{Bucket: s.bucket, Key: aws.String(s.prefix + key)})
	if err != nil {
		return nil, "", s.failure(ctx, began, err)
	}
	defer out.Body.Close()

	var data bytes.Buffer
	data.Grow(int(min(max(aws.ToInt64(out.ContentLength), 0), bucket.MaxObjectBytes)) + bytes.MinRead)
	body := io.TeeReader(out.Body, progressWriter(progress))
	if _, err := data.ReadFrom(io.LimitReader(body, bucket.MaxObjectBytes)); err != nil { // a larger object fails its CRC
		return nil, "", fmt.Errorf("read the object: %w", err)
	}

	version, err := versionOf(out.ETag)
	return data.Bytes(), version, err
}

type progressWriter func()

func (report progressWriter) Write(p []byte) (int, error) {
	report()
	return len(p), nil
}

// Delete implements bucket.Store.
func (s *Store) Delete(ctx context.Context, key string) error {
	began := time.Now()
	_, err := s.client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: s.bucket, Key: aws.String(s.prefix + key)})
	if err = s.failure(ctx, began, err); !errors.Is(err, bucket.ErrNotFound) {
		return err
	}
	return nil
}

// List implements bucket.Store.
func (s *Store) List(ctx context.Context, prefix, page string) (objects []bucket.Listed, next string, err error) {
	in := &s3.ListObjectsV2Input{Bucket: s.bucket, Prefix: aws.String(s.prefix + prefix)}
	if page != "" {
		in.ContinuationToken = &page
	}

	began := time.Now()
	out, err := s.client.ListObjectsV2(ctx, in)
	if err != nil {
		return nil, "", s.failure(ctx, began, err)
	}

	for _, o := range out.Contents {
		objects = append(objects, bucket.Listed{Key: strings.TrimPrefix(aws.ToString(o.Key), s.prefix), Bytes: aws.ToInt64(o.Size)})
	}
	return objects, aws.ToString(out.NextContinuationToken), nil
}

// failure returns the error of a request. A rejection is not definite if there are new credentials to try.
func (s *Store) failure(ctx context.Context, began time.Time, err error) error {
	err = classify(err)
	if short, ok := errors.AsType[shortError](err); ok && blamesCredentials(err) && s.credentials.renewedSince(ctx, began) {
		return short
	}
	return err
}

// classify maps definite responses to the errors of package bucket. A 409 is not definite, because it means that two
// conditional writes overlapped, and either may win. A bare 404 does not prove that an object is missing, because a proxy
// may have sent it.
func classify(err error) error {
	var response *awshttp.ResponseError
	var api smithy.APIError
	if !errors.As(err, &response) {
		return err
	}
	if errors.As(err, &api) && api.ErrorCode() == "NoSuchKey" {
		return bucket.ErrNotFound
	}

	err = shorten(err, response, api)
	switch response.HTTPStatusCode() {
	case http.StatusPreconditionFailed:
		return bucket.ErrCondition
	case http.StatusMovedPermanently, http.StatusNotModified, http.StatusBadRequest, http.StatusUnauthorized,
		http.StatusForbidden, http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return fmt.Errorf("%w: %w", bucket.ErrRejected, err)
	}
	return err
}

// shortError is an SDK error without the request ids, which differ each time and would put 150 characters before the cause
// in logs and findings.
type shortError struct {
	text string
	err  error
}

func (e shortError) Error() string { return e.text }
func (e shortError) Unwrap() error { return e.err }

// shorten wraps err in a shortError. api is nil if the response has no error code.
func shorten(err error, response *awshttp.ResponseError, api smithy.APIError) error {
	text := response.Err.Error()
	if api != nil {
		text = api.ErrorCode() + ": " + api.ErrorMessage()
	}

	if status := response.HTTPStatusCode(); status != 0 {
		text = fmt.Sprint(status, " ", text)
	}

	var operation *smithy.OperationError
	if errors.As(err, &operation) {
		text = operation.Operation() + ": " + text
	}

	return shortError{text, err}
}
