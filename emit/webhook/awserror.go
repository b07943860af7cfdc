package webhook

import (
	"bytes"
	"cmp"
	"encoding/json/jsontext"
	"encoding/xml"
	"net/http"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws/retry"

	"penstock/internal/delivery"
	"penstock/internal/expr"
)

// awsCredentialCodes are the errors about a key, a signature or a permission that some services send with a 400.
var awsCredentialCodes = []string{
	"AccessDenied", "AccessDeniedException", "NotAuthorized", "AuthFailure",
	"UnrecognizedClientException", "InvalidClientTokenId", "InvalidAccessKeyId",
	"ExpiredToken", "ExpiredTokenException", "InvalidToken", "TokenRefreshRequired",
	"InvalidSignatureException", "SignatureDoesNotMatch", "IncompleteSignature", "IncompleteSignatureException",
	"MissingAuthenticationToken", "MissingAuthenticationTokenException", "AuthorizationHeaderMalformed", "RequestExpired",

	// The caller may not use the key that encrypts the stream, topic or queue.
	"KMSAccessDenied", "KMSAccessDeniedException", "KmsAccessDenied", "KMS.AccessDeniedException",
}

// classOf implements signIn. The status says little, because many services use 400 for everything, and SQS throttles with 403.
func (*awsSignIn) classOf(response expr.Response) delivery.Class {
	if response.Status < http.StatusBadRequest {
		return delivery.ClassNone
	}

	code := awsErrorCode(response)
	_, retryable := retry.DefaultRetryableErrorCodes[code]
	switch {
	case isAWSThrottling(code):
		return delivery.ClassRateLimited
	case response.Status == http.StatusUnauthorized, response.Status == http.StatusForbidden, slices.Contains(awsCredentialCodes, code):
		return delivery.ClassAuth
	case retryable:
		return delivery.ClassTransient
	}
	return delivery.ClassNone
}

// isAWSThrottling adds to the SDK's list the codes of single services, such as KMSThrottlingException and SNS's Throttled.
func isAWSThrottling(code string) bool {
	_, listed := retry.DefaultThrottleErrorCodes[code]
	return listed || code == "OverLimit" || strings.Contains(code, "Throttl") || strings.Contains(code, "ThroughputExceeded")
}

// awsErrorCode returns the name of the error, from wherever the service's protocol has it, or "". It never searches the
// body's text, because a message may quote the event. The body may be cut off after the code.
func awsErrorCode(response expr.Response) string {
	code := cmp.Or(response.Header.Get("X-Amzn-Errortype"), jsonErrorType(response.Body), xmlErrorCode(response.Body))

	// The full form is NAMESPACE#CODE:URL.
	code, _, _ = strings.Cut(code, ":")
	return code[strings.LastIndex(code, "#")+1:]
}

// jsonErrorType returns the top-level member __type or else code, which services spell in either case, or "".
func jsonErrorType(body []byte) string {
	decoder := jsontext.NewDecoder(bytes.NewReader(body), jsontext.AllowInvalidUTF8(true))
	if start, err := decoder.ReadToken(); err != nil || start.Kind() != '{' {
		return ""
	}

	var code string
	for decoder.PeekKind() == '"' {
		name, value, err := readTextMember(decoder)
		switch {
		case err != nil:
			return code
		case name == "__type" && value != "":
			return value
		case strings.EqualFold(name, "code"):
			code = value
		}
	}
	return code
}

// readTextMember reads the next member of an object. The value is empty unless it is a string.
func readTextMember(decoder *jsontext.Decoder) (name, value string, err error) {
	token, err := decoder.ReadToken()
	if err != nil {
		return "", "", err
	}
	name = token.String()

	if decoder.PeekKind() != '"' {
		return name, "", decoder.SkipValue()
	}
	if token, err = decoder.ReadToken(); err != nil {
		return "", "", err
	}
	return name, token.String(), nil
}

// xmlErrorCode returns the code of an error in the form of S3, of the query protocol or of EC2, or "".
func xmlErrorCode(body []byte) string {
	if !bytes.HasPrefix(bytes.TrimSpace(body), []byte("<")) { // the decoder would skip any text up to the first tag
		return ""
	}

	var codes struct {
		S3    string `xml:"Code"`
		Query string `xml:"Error>Code"`
		EC2   string `xml:"Errors>Error>Code"`
	}
	_ = xml.Unmarshal(body, &codes) // it keeps what it has read before an error
	return cmp.Or(codes.S3, codes.Query, codes.EC2)
}
