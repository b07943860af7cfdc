// Package awsconfig loads the configuration that the node's AWS clients have in common.
package awsconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/smithy-go/logging"
	"github.com/aws/smithy-go/middleware"
)

// idleConnections is more than the number of requests that any client sends at once.
const idleConnections = 32

// Load follows the SDK's default chain, but fetches no credentials yet. An empty region means that of the AWS
// configuration, or else us-east-1. The caller closes the transport's idle connections when it is done.
func Load(ctx context.Context, region string) (aws.Config, *http.Transport, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(region), config.WithLogger(logging.Nop{}),
		config.WithHTTPClient(awshttp.NewBuildableClient()), config.WithEndpointCredentialOptions(guardEndpoint))
	if err != nil {
		return cfg, nil, fmt.Errorf("load the AWS configuration: %w", err)
	}

	cfg.Region = cmp.Or(cfg.Region, "us-east-1")
	transport := cfg.HTTPClient.(*awshttp.BuildableClient).GetTransport() // includes AWS_CA_BUNDLE
	transport.MaxIdleConnsPerHost = idleConnections

	// A followed redirect could turn a write into a GET, whose 200 would pass for success.
	cfg.HTTPClient = &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	return cfg, transport, nil
}

var errInvalidResponse = errors.New("the container's credentials endpoint sent an invalid response")

// guardEndpoint keeps the body "null" from ending the process. The SDK (credentials v1.22.2) decodes it to a nil pointer and
// follows that in a goroutine of its own, where no caller can recover.
func guardEndpoint(o *endpointcreds.Options) {
	o.APIOptions = append(o.APIOptions, func(stack *middleware.Stack) error {
		return stack.Initialize.Add(middleware.InitializeMiddlewareFunc("RejectNull", rejectNull), middleware.Before)
	})
}

func rejectNull(
	ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler,
) (out middleware.InitializeOutput, metadata middleware.Metadata, err error) {
	// After an error status, the SDK panics while it decodes the response.
	defer func() {
		if recover() != nil {
			err = errInvalidResponse
		}
	}()
	out, metadata, err = next.HandleInitialize(ctx, in)

	// After a success, it would panic later. The result's type is internal to the SDK, so only reflection can see the nil.
	if err == nil && reflect.ValueOf(out.Result).IsNil() {
		err = errInvalidResponse
	}
	return out, metadata, err
}
