package tallymq

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"
)

func clientWithTokenFile(t *testing.T, content string) (*Client, error) {
	path := t.TempDir() + "/token"
	equal(t, os.WriteFile(path, []byte(content), 0o600), nil)
	c := &Client{config: Config{TokenFile: path}, alive: t.Context(), log: slog.New(slog.DiscardHandler)}
	return c, c.useTokenFile()
}

func TestTokenFileIsReadAsPeopleSaveIt(t *testing.T) {
	for _, content := range []string{
		"a:b", " a:b\r\n", "\ufeffa:b\n",
		"User: bank\r\nAccess key:  a:b\r\n", `{"name": "bank", "access_key": "a:b"}`,
	} {
		c, err := clientWithTokenFile(t, content)
		equal(t, err, nil)
		equal(t, c.tokenFile.token, "a:b")
	}
}

func TestBadTokenFileIsRefusedWithoutItsSecret(t *testing.T) {
	for _, content := range []string{"\n", "secret\nsecret", strings.Repeat("secret", tokenFileBytesMax)} {
		_, err := clientWithTokenFile(t, content)
		equal(t, strings.Contains(err.Error(), "secret"), false)
	}
	_, err := readToken(t.TempDir() + "/id:secret")
	equal(t, strings.Contains(err.Error(), "secret"), false)
}

func TestTokenFileInAnotherEncodingIsRefusedByName(t *testing.T) {
	for _, content := range []string{"\xff\xfea\x00:\x00b\x00", "a\x00:\x00b\x00", "User: Zo\xeb\nAccess key: a:b"} {
		c, err := clientWithTokenFile(t, content)
		equal(t, strings.Contains(err.Error(), c.config.TokenFile+" is not UTF-8"), true)
	}
}

func TestRejectionReadsTokenFileAgain(t *testing.T) {
	c, _ := clientWithTokenFile(t, "old")
	call := metadata.AppendToOutgoingContext(t.Context(), "authorization", bearer("old"))
	for _, content := range []string{"old", "", "new"} {
		equal(t, os.WriteFile(c.config.TokenFile, []byte(content), 0o600), nil)
		err := c.renewToken(call, &Error{Name: "UNAUTHENTICATED"})
		equal(t, statusError(err).hasNewToken, content == "new")
	}
}
