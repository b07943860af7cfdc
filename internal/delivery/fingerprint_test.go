package delivery

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/untrusted"
)

func TestAFingerprintIgnoresIdsAndNumbersButNotTheCause(t *testing.T) {
	of := func(status int, response string) Fingerprint {
		return FingerprintOf(event.IDKey{}, Attempt{Class: ClassPermanent, Status: status, Reason: "rejected", Body: untrusted.Stored([]byte(response))})
	}
	one := of(422, `{"id":"ord-48211","by":"ann@example.com","at":"2026-01-02T10:00:00Z","error":"currency is required"}`)
	require.Equal(t, one, of(422, `{"id":"7","by":"bob@example.org","at":"2027-11-12T23:59:01.5Z","error":"currency is required"}`))
	require.NotEqual(t, one, of(422, `{"id":"7","by":"bob@example.org","at":"2027","error":"amount is required"}`))
	require.NotEqual(t, of(404, ""), of(410, ""))
	page := strings.Repeat("a long page ", 100)
	require.Equal(t, of(500, page[:1000]), of(500, page[:995]), "the cut of a long response makes no difference")

	parsed, err := ParseFingerprint(one.String())
	require.NoError(t, err)
	require.Equal(t, one, parsed)
	require.Equal(t, "010201a6", StatusFingerprint(ClassPermanent, 422).String(), "a job's selection depends on it")
}

func TestAFingerprintCannotBeComputedWithoutTheKeyOfItsChannel(t *testing.T) {
	a := Attempt{Class: ClassPermanent, Body: untrusted.Stored([]byte("no patient Miller"))}
	own := FingerprintOf(event.HashKey{1}.IDKey(1), a)
	require.NotEqual(t, own, FingerprintOf(event.HashKey{2}.IDKey(1), a))
	require.NotEqual(t, own, FingerprintOf(event.HashKey{1}.IDKey(2), a))
}

func fingerprintOfResponse(template, value string) Fingerprint {
	body := untrusted.Stored([]byte(strings.ReplaceAll(template, "§", value)))
	return FingerprintOf(event.IDKey{}, Attempt{Class: ClassPermanent, Status: 400, Reason: "400 Bad Request", Body: body})
}

func TestErrorCodesTellCausesApart(t *testing.T) {
	for _, template := range []string{
		`{"code":"E§","order":"A7001"}`,
		`{"code": §, "message": "The number is not valid", "status": 400}`,
		`{"error_code":"PAY-§"}`,
		`{"errorCode":§}`,
		`{"ErrorCode":§,"Message":"Rejected"}`,
		`{"errcode":§,"errmsg":"failed"}`,
		`{"errno":-§}`,
		`{"error":§}`,
		`{"error":"P§"}`,
		`{"error":"E§: rejected"}`,
		`{"errors":[{"field":"zip","code":"V§"}]}`,
		`{"error":{"code":190,"error_subcode":§}}`,
		`{"error":{"code":"0x8004§"}}`,
		`{"error_codes":[§]}`,
		`{"refusalReasonCode":"§"}`,
		`{"jsonrpc":"2.0","error":{"code":-3§},"id":7}`,
		`{"body":"{\"code\":\"X§\"}"}`,
		"{\n  \"statusCode\": §\n}",
		`{"message":"` + strings.Repeat("a long message ", 30) + `","code":§}`,
		`<Error><Code>§</Code><RequestId>4442587FB7D0A2F9</RequestId></Error>`,
		`<error code="§"/>`,
		`<soap:Fault><faultcode>§</faultcode></soap:Fault>`,
		`<ns2:errorNumber>§</ns2:errorNumber>`,
		`result=failed&order=7&error_code=§`,
		`E§`,
		`E§ rejected`,
		`Cannot ship the order (E§)`,
		`Cannot ship the order (code §)`,
		`Request failed with code §.`,
		`error code: §`,
		`Error §: Duplicate entry`,
		`ERROR: §: rejected`,
		`ORA-0§: constraint violated`,
		`rejected (SQLSTATE 2§)`,
	} {
		require.NotEqual(t, fingerprintOfResponse(template, "1001"), fingerprintOfResponse(template, "2002"), template)
	}
}

func TestIdsAmountsAndTimesAreNotTakenForErrorCodes(t *testing.T) {
	for _, template := range []string{
		`{"code":"E1001","order":"A§","amount":§,"request_id":"req_§"}`,
		`{"code":"E1001","order_id":"E§"}`,
		`{"code":"","id":§}`,
		`{"error":"A§ is out of stock"}`,
		`{"error":"ord-§: out of stock"}`,
		`{"error":"§ is not an order"}`,
		`{"error":"§.50 exceeds the limit"}`,
		`{"error":"bad address","zip_code":"§","postalCode":"§","barcode":"§"}`,
		`{"error":"sold out","product":{"code":"P§"}}`,
		`{"error_id":"§"}`,
		`{"errors":{"ord-§":["is unknown"]}}`,
		`{"errors":{"items.§.sku":["is required"]}}`,
		`{"status": {"§": "rejected"}}`,
		`{"body":"{\"errors\":{\"§\":\"unknown\"}}"}`,
		`{"accepted":0,"errors":§}`,
		`Import failed. Errors: §`,
		`{"code":"5f0c§-7d1e-4b6a-9c3f-2a8e41d7b905"}`,
		`{"error":"ann§@example.com"}`,
		`<Error><Code>Denied</Code><RequestId>§</RequestId></Error>`,
		`<b>Error</b> <i>order</i> §`,
		`unknown zip code §`,
		`The coupon code SAVE§ has expired`,
		`no employee E§`,
		`ERROR §-01-05 10:00:00 rejected`,
		`error §/01/05 rejected`,
		`error 179914§ rejected`,
		`Internal error (a§f)`,
		"Internal error\n§",
		strings.Repeat("a long message ", 30) + `code §`,
	} {
		require.Equal(t, fingerprintOfResponse(template, "1001"), fingerprintOfResponse(template, "2002"), template)
	}
}

func FuzzMasked(f *testing.F) {
	f.Add(`{"code":"E1001","at":"10:00"}</code>1`)
	f.Fuzz(func(t *testing.T, text string) {
		require.NotContains(t, masked(text), "@")
	})
}
