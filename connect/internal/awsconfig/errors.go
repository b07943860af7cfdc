package awsconfig

import (
	"errors"
	"net/http"
	"slices"

	"github.com/aws/aws-sdk-go-v2/aws/retry"

	"penstock/plugin"
)

// limitCodes are the throttling codes of SQS and KMS that the SDK's list lacks.
var limitCodes = []string{"OverLimit", "KmsThrottled", "KMS.ThrottlingException"}

// credentialCodes reject the credentials, or say that they lack a permission, although the status is often 400.
var credentialCodes = []string{
	"AccessDenied", "AccessDeniedException", "NotAuthorized", "KmsAccessDenied", "KMS.AccessDeniedException",
	"ExpiredToken", "ExpiredTokenException", "TokenRefreshRequired", "InvalidToken",
	"InvalidClientTokenId", "UnrecognizedClientException", "InvalidSecurity", "IncompleteSignature", "InvalidSignatureException",
}

// Classify marks err if AWS has rejected the credentials. status is that of the response, or 0. The error's code counts for
// more than the status, because SQS throttles with 403. All other errors stay transient, since no event causes them.
func Classify(status int, err error) error {
	var code string
	var coded interface{ ErrorCode() string }
	if errors.As(err, &coded) {
		code = coded.ErrorCode()
	}

	if _, throttled := retry.DefaultThrottleErrorCodes[code]; throttled || slices.Contains(limitCodes, code) {
		return err
	}
	if status == http.StatusUnauthorized || status == http.StatusForbidden || slices.Contains(credentialCodes, code) {
		return plugin.Auth(err)
	}
	return err
}
