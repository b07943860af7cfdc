// Package sqs is the connector for Amazon SQS, as a source and as a sink.
package sqs

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"penstock/connect/internal/awsconfig"
	"penstock/plugin"
)

const (
	// maxEntries is the limit of SQS for the messages in one request.
	maxEntries = 10
	// maxRequests limits the running requests of one batch.
	maxRequests = 8
)

// settings has the keys that source and sink share.
type settings struct {
	awsconfig.Settings
	QueueURL string `json:"queue_url"`
}

func (s settings) validate() error {
	if u, err := url.Parse(s.QueueURL); err != nil || u.Host == "" || len(u.Path) < 2 {
		return errors.New("queue_url must be a URL such as https://sqs.eu-west-1.amazonaws.com/123456789012/orders")
	}
	return s.Validate()
}

func (s settings) fifo() bool { return strings.HasSuffix(s.QueueURL, ".fifo") }

func (s settings) newClient(ctx context.Context) (client, error) {
	c, err := s.Load(ctx)
	if err != nil {
		return client{}, err
	}
	return client{sdk.NewFromConfig(c), s.QueueURL}, nil
}

func (s settings) check(ctx context.Context) []*plugin.Finding {
	c, err := s.newClient(ctx)
	if err == nil {
		_, err = c.length(ctx)
	}
	return []*plugin.Finding{plugin.Checked("log in and inspect the queue", err)}
}

// client works with one queue.
type client struct {
	api *sdk.Client
	url string
}

// length returns the approximate number of visible messages.
func (c client) length(ctx context.Context) (float64, error) {
	const name = types.QueueAttributeNameApproximateNumberOfMessages
	out, err := c.api.GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{QueueUrl: &c.url, AttributeNames: []types.QueueAttributeName{name}})
	if err != nil {
		return 0, c.describe("get the attributes of", err)
	}
	return strconv.ParseFloat(out.Attributes[string(name)], 64)
}

// describe adds the queue and the class.
func (c client) describe(action string, err error) error {
	status := 0
	if e, ok := errors.AsType[*awshttp.ResponseError](err); ok {
		status, err = e.HTTPStatusCode(), e.Err // the SDK puts a long request id before the reason
	}
	err = fmt.Errorf("%s queue %s: %w", action, path.Base(c.url), err)
	if status == http.StatusUnauthorized || status == http.StatusForbidden {
		return plugin.Auth(err)
	}
	return err
}

func entryError(e types.BatchResultErrorEntry) error {
	return plugin.WithCode(aws.ToString(e.Code), fmt.Errorf("%s: %s", aws.ToString(e.Code), aws.ToString(e.Message)))
}
