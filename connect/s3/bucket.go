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

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"

	"penstock/plugin"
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
	})
	return bucket{client, s.Bucket, s.Prefix}, nil
}

// hashOnce leaves the body's SHA-256 out of the signature, as the SDK does by itself over TLS. The signature covers
// Content-MD5, so the store still rejects another body.
var hashOnce = sdk.WithAPIOptions(v4.SwapComputePayloadSHA256ForUnsignedPayloadMiddleware)

// create writes a new object. It returns errExists if the name is taken.
func (b bucket) create(ctx context.Context, name, contentType, digest string, body []byte) error {
	sum := md5.Sum(body)
	_, err := b.client.PutObject(ctx, &sdk.PutObjectInput{
		Bucket:      &b.name,
		Key:         new(b.prefix + name),
		IfNoneMatch: new("*"),
		ContentMD5:  new(base64.StdEncoding.EncodeToString(sum[:])),
		ContentType: &contentType,
		Metadata:    map[string]string{digestKey: digest},
		Body:        bytes.NewReader(body),
	}, hashOnce)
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
	_, err := b.client.ListObjectsV2(ctx, &sdk.ListObjectsV2Input{
		Bucket:  &b.name,
		Prefix:  &b.prefix,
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

	err = fmt.Errorf("%s s3://%s/%s%s: %w", action, b.name, b.prefix, name, err)
	if status == http.StatusUnauthorized || status == http.StatusForbidden {
		return plugin.Auth(err)
	}
	return err
}

func statusOf(err error) int {
	if e, ok := errors.AsType[*awshttp.ResponseError](err); ok {
		return e.HTTPStatusCode()
	}
	return 0
}
