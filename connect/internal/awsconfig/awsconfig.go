// Package awsconfig has what the connectors for AWS's services share: region, endpoint, login, and the meaning of errors.
package awsconfig

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdk "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	"penstock/connect/internal/config"
	"penstock/plugin/signin/awsguard"
)

// Settings is embedded in a connector's configuration. If it has no access key, the SDK's default credential chain is used.
type Settings struct {
	Region          string      `json:"region"`
	Endpoint        string      `json:"endpoint"`
	AccessKeyID     string      `json:"access_key_id"`
	SecretAccessKey string      `json:"secret_access_key"`
	SessionToken    string      `json:"session_token"`
	RoleARN         string      `json:"role_arn"`
	TLS             *config.TLS `json:"tls"`
}

// Validate checks the settings without using the network or resolved secrets.
func (s Settings) Validate() error {
	plain := strings.HasPrefix(s.Endpoint, "http://")
	switch {
	case s.Region == "":
		return errors.New("region is required")
	case (s.AccessKeyID == "") != (s.SecretAccessKey == ""):
		return errors.New("set both access_key_id and secret_access_key, or neither")
	case s.Endpoint != "" && !plain && !strings.HasPrefix(s.Endpoint, "https://"):
		return errors.New("endpoint must begin with https:// or http://")
	case plain && s.TLS != nil:
		return errors.New("tls needs an endpoint that begins with https://")
	}
	return nil
}

// Load returns the SDK's configuration. The SDK makes one attempt at each request, because the node retries.
func (s Settings) Load(ctx context.Context) (aws.Config, error) {
	tlsConfig, err := s.TLS.Client()
	if err != nil {
		return aws.Config{}, err
	}

	c, err := sdk.LoadDefaultConfig(ctx, sdk.WithRegion(s.Region), sdk.WithRetryMaxAttempts(1), sdk.WithEndpointCredentialOptions(guardEndpoint))
	if err != nil {
		return c, fmt.Errorf("load the AWS configuration: %w", err)
	}

	if s.AccessKeyID != "" {
		c.Credentials = credentials.NewStaticCredentialsProvider(s.AccessKeyID, s.SecretAccessKey, s.SessionToken)
	}
	if s.RoleARN != "" {
		c.Credentials = aws.NewCredentialsCache(stscreds.NewAssumeRoleProvider(sts.NewFromConfig(c), s.RoleARN))
	}

	// Endpoint and TLS come last, because they do not apply to STS.
	if s.Endpoint != "" {
		c.BaseEndpoint = &s.Endpoint

		// Otherwise the SDK would prefer a service's endpoint from the environment, such as AWS_ENDPOINT_URL_S3.
		c.ConfigSources = slices.Insert(c.ConfigSources, 0, any(sdk.EnvConfig{IgnoreConfiguredEndpoints: new(true)}))
	}
	if tlsConfig != nil {
		c.HTTPClient = awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) { t.TLSClientConfig = tlsConfig })
	}

	return c, nil
}

func guardEndpoint(o *endpointcreds.Options) {
	o.APIOptions = append(o.APIOptions, awsguard.RejectNull)
}
