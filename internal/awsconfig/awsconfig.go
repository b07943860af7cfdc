// Package awsconfig loads the configuration that the node's AWS clients have in common.
package awsconfig

import (
	"cmp"
	"context"
	"fmt"
	"net/http"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/smithy-go/logging"

	"penstock/plugin/signin/awsguard"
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

func guardEndpoint(o *endpointcreds.Options) {
	o.APIOptions = append(o.APIOptions, awsguard.RejectNull)
}
