package listen

import (
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAQueryParameterCountsAsMuchAsAHeaderField(t *testing.T) {
	plain := httptest.NewRequest("POST", "/inbound?a", nil)
	withParameter := httptest.NewRequest("POST", "/inbound?a&b", nil)
	withField := httptest.NewRequest("POST", "/inbound?a", nil)
	withField.Header.Set("B", "b")

	require.Greater(t, punctuation(withField), punctuation(plain))
	require.GreaterOrEqual(t, punctuation(withParameter), punctuation(withField))
}
