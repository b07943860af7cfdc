package s3

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"penstock/connect/internal/awsconfig"
)

const (
	// probeName begins with an underscore, because query engines skip such files.
	probeName = "_penstock_probe"
	// probeBody is not empty, because the SDK and the stores treat empty bodies differently.
	probeBody = "Penstock tests conditional writes with this object. You may delete it.\n"
	// digestKey is the metadata that identifies an object's events.
	digestKey = "penstock-events"
	// maxRead bounds the memory for an object that is read back.
	maxRead = 256 << 20
)

var errExists = errors.New("the object exists")

// bucket holds the objects under one prefix.
type bucket struct {
	client       *sdk.Client
	name, prefix string
}

func newBucket(ctx context.Context, s settings) (bucket, error) {
	config, err := s.Load(ctx)
	if err != nil {
		return bucket{}, err
	}

	client := sdk.NewFromConfig(config, func(o *sdk.Options) {
		o.UsePathStyle = s.PathStyle
		// The newer checksums need the encoding aws-chunked, which many stores reject or store as it is.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
		o.APIOptions = append(o.APIOptions, leaveAcceptEncodingUnsigned, dropOperationName)
	})
	return bucket{client, s.Bucket, s.Prefix}, nil
}

// leaveAcceptEncodingUnsigned makes the SDK set that header after it has signed the request, because Google Cloud Storage
// and some proxies change it before the signature is checked.
func leaveAcceptEncodingUnsigned(stack *middleware.Stack) error {
	const id = "DisableAcceptEncodingGzip"
	setHeader, ok := stack.Finalize.Get(id)
	if !ok {
		return nil
	}

	if _, err := stack.Finalize.Remove(id); err != nil {
		return err
	}
	return stack.Finalize.Add(setHeader, middleware.After)
}

// dropOperationName removes the SDK's query parameter x-id, which only repeats the name of the operation, because Google Cloud
// Storage rejects it.
func dropOperationName(stack *middleware.Stack) error {
	drop := func(ctx context.Context, in middleware.BuildInput, next middleware.BuildHandler) (middleware.BuildOutput, middleware.Metadata, error) {
		if r, ok := in.Request.(*smithyhttp.Request); ok {
			query := r.URL.Query()
			query.Del("x-id")
			r.URL.RawQuery = query.Encode()
		}
		return next.HandleBuild(ctx, in)
	}
	return stack.Build.Add(middleware.BuildMiddlewareFunc("DropOperationName", drop), middleware.After)
}

// isDirectory reports whether b is a directory bucket, as in S3 Express One Zone, or an access point of one. Amazon reserves
// these suffixes for them.
func (b bucket) isDirectory() bool {
	return strings.HasSuffix(b.name, "--x-s3") || strings.HasSuffix(b.name, "--xa-s3")
}

// hashOnce leaves the body's SHA-256 out of the signature, as the SDK does by itself over TLS. The signature covers
// the checksum, so the store still rejects another body.
var hashOnce = sdk.WithAPIOptions(v4.SwapComputePayloadSHA256ForUnsignedPayloadMiddleware)

// create writes a new object. It returns errExists if the name is taken.
func (b bucket) create(ctx context.Context, name, contentType, digest string, body []byte) error {
	in := &sdk.PutObjectInput{
		Bucket:      &b.name,
		Key:         new(b.prefix + name),
		IfNoneMatch: new("*"),
		ContentType: &contentType,
		Metadata:    map[string]string{digestKey: digest},
		Body:        bytes.NewReader(body),
	}

	// Directory buckets don't support Content-MD5, which is the only checksum that all other stores know.
	if b.isDirectory() {
		sum := binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(body))
		in.ChecksumCRC32 = new(base64.StdEncoding.EncodeToString(sum))
	} else {
		sum := md5.Sum(body)
		in.ContentMD5 = new(base64.StdEncoding.EncodeToString(sum[:]))
	}

	_, err := b.client.PutObject(ctx, in, hashOnce)
	if statusOf(err) == http.StatusPreconditionFailed {
		return errExists
	}
	return b.describe("create", name, err)
}

// digest returns the digest with which the object was created.
func (b bucket) digest(ctx context.Context, name string) (string, error) {
	out, err := b.client.HeadObject(ctx, &sdk.HeadObjectInput{Bucket: &b.name, Key: new(b.prefix + name)})
	if err != nil {
		return "", b.describe("look at", name, err)
	}
	return out.Metadata[digestKey], nil
}

func (b bucket) read(ctx context.Context, name string) ([]byte, error) {
	out, err := b.client.GetObject(ctx, &sdk.GetObjectInput{Bucket: &b.name, Key: new(b.prefix + name)})
	if err != nil {
		return nil, b.describe("read", name, err)
	}
	defer out.Body.Close()

	body, err := readAll(out.Body)
	return body, b.describe("read", name, err)
}

func readAll(r io.Reader) ([]byte, error) {
	body, err := io.ReadAll(io.LimitReader(r, maxRead+1))
	if len(body) > maxRead {
		err = fmt.Errorf("it has more than %d bytes", maxRead)
	}
	return body, err
}

func (b bucket) list(ctx context.Context) error {
	// A directory bucket lists only whole folders.
	prefix := b.prefix
	if b.isDirectory() {
		prefix = prefix[:strings.LastIndex(prefix, "/")+1]
	}

	_, err := b.client.ListObjectsV2(ctx, &sdk.ListObjectsV2Input{
		Bucket:  &b.name,
		Prefix:  &prefix,
		MaxKeys: new(int32(1)),
	})
	return b.describe("list", "", err)
}

// probe exercises the requests that a duplicate delivery needs, so that a missing permission shows up at startup. It
// creates the same object up to twice, and expects a conflict.
func (b bucket) probe(ctx context.Context) error {
	for range 2 {
		err := b.create(ctx, probeName, "text/plain", digestOf(nil), []byte(probeBody))
		if errors.Is(err, errExists) {
			return b.readProbe(ctx)
		}
		if err != nil {
			return err
		}
	}
	return errors.New("the server ignores If-None-Match, so a duplicate delivery could replace an object and lose events")
}

func (b bucket) readProbe(ctx context.Context) error {
	body, err := b.read(ctx, probeName)
	if err != nil {
		return err
	}
	if string(body) != probeBody {
		return b.describe("read", probeName, errors.New("the server returns other bytes than it was given; delete this object after a repair"))
	}
	return nil
}

// describe adds the object's URL to err, and classifies it. No server response is treated as permanent, because none is
// caused by the events.
func (b bucket) describe(action, name string, err error) error {
	if err == nil {
		return nil
	}

	status := statusOf(err)
	if e, ok := errors.AsType[*awshttp.ResponseError](err); ok {
		// Drop the SDK's prefix. Its long request IDs would crowd out the reason when the node truncates the message.
		err = e.Err
	}
	if status != 0 {
		err = fmt.Errorf("status %d: %w", status, err)
	}

	return awsconfig.Classify(status, fmt.Errorf("%s s3://%s/%s%s: %w", action, b.name, b.prefix, name, err))
}

func statusOf(err error) int {
	if e, ok := errors.AsType[*awshttp.ResponseError](err); ok {
		return e.HTTPStatusCode()
	}
	return 0
}
