package integration

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"tallymq.example/tallymq"
	pb "tallymq.example/tallymq/tallymqv1"
)

// rootToken authorizes a test's own calls.
type rootToken string

func (token rootToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(token)}, nil
}

func (rootToken) RequireTransportSecurity() bool { return true }

// lightUser is a user whose client has moved to the light transport, with TLS and a client certificate.
type lightUser struct {
	*world
	client *tallymq.Client
	token  atomic.Pointer[string]
	keyID  string
}

func newLightUser(t *testing.T) *lightUser {
	t.Parallel()
	w := &world{T: t, ctx: t.Context(), name: "go" + strings.ToLower(rand.Text()), nodes: strings.Split(env(t, "TEST_NODES"), ",")}
	folder := env(t, "TEST_CERTIFICATES")
	authority, err := os.ReadFile(folder + "/ca.pem")
	must(t, err)
	own, err := tls.LoadX509KeyPair(folder+"/stranger.pem", folder+"/stranger-key.pem")
	must(t, err)
	security := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{own}}
	security.RootCAs.AppendCertsFromPEM(authority)
	w.conn, err = grpc.NewClient(w.nodes[0], grpc.WithTransportCredentials(credentials.NewTLS(security)),
		grpc.WithPerRPCCredentials(rootToken(env(t, "TEST_TOKEN"))), grpc.WithUnaryInterceptor(callLeader))
	must(t, err)
	t.Cleanup(func() { w.conn.Close() })
	w.admin = pb.NewAdminClient(w.conn)
	_, err = w.admin.CreateTopic(w.ctx, &pb.CreateTopicRequest{
		Name: w.name, QueueCount: 1, Settings: &pb.TopicSettings{Order: pb.TopicOrder_TOPIC_ORDER_KEY},
	})
	must(t, err)

	u := &lightUser{world: w}
	token, id, digest := newKey()
	u.token.Store(&token)
	u.keyID = id
	must(t, errorOf(w.admin.CreateUser(w.ctx, &pb.CreateUserRequest{Name: w.name, KeyId: id, SecretSha256: digest})))
	must(t, errorOf(w.admin.AddGrants(w.ctx, &pb.AddGrantsRequest{Name: w.name, Grants: []*pb.Grant{
		{Permission: "administer", Kind: "topic", Pattern: "*"}, {Permission: "administer", Kind: "consumer_group", Pattern: "*"},
	}})))
	u.client = w.client(tallymq.Config{TLS: security, Token: func(context.Context) (string, error) { return *u.token.Load(), nil }})
	eventually(t, "the grants at each node", func() bool { return u.try() == nil })
	u.awaitMove(id)
	return u
}

func newKey() (token, id, digest string) {
	id = "TMQ" + rand.Text()[:16]
	secret := fmt.Sprintf("%x", sha256.Sum256([]byte(rand.Text())))
	return id + ":" + secret, id, fmt.Sprintf("%x", sha256.Sum256([]byte(secret)))
}

func (u *lightUser) try() error { return errorOf(u.client.Publish(u.ctx, u.message("other", ""))) }

// awaitMove publishes until the list of connections shows the light transport with a key.
func (u *lightUser) awaitMove(keyID string) {
	u.Helper()
	eventually(u.T, "a light connection", func() bool {
		must(u.T, u.try())
		reply, _ := u.admin.ListConnections(u.ctx, &pb.ListConnectionsRequest{User: u.name, Protocol: "light"})
		listed := reply.GetConnections()
		return len(listed) == 1 && listed[0].Credential == keyID
	})
}

func (u *lightUser) deleteFirstKey() {
	must(u.T, errorOf(u.admin.DeleteUserKey(u.ctx, &pb.DeleteUserKeyRequest{Name: u.name, KeyId: u.keyID})))
}

// The tests below need nodes with TLS that enforce authorization.

func TestAloneLightCarriesLargeMessages(t *testing.T) {
	u := newLightUser(t)
	body := strings.Repeat("large", 200_000)
	u.publish(u.client, "k", body)
	equal(t, u.delivered(u.client)[0] == body, true)
}

func TestAloneLightFollowsARotatedKey(t *testing.T) {
	u := newLightUser(t)
	token, id, digest := newKey()
	must(t, errorOf(u.admin.AddUserKey(u.ctx, &pb.AddUserKeyRequest{Name: u.name, KeyId: id, SecretSha256: digest})))
	u.token.Store(&token)
	u.deleteFirstKey()
	u.awaitMove(id)
}

func TestAloneLightRefusesARevokedKey(t *testing.T) {
	u := newLightUser(t)
	u.deleteFirstKey()
	eventually(t, "a refusal", func() bool { return u.try() != nil })
	err := u.try()
	wantError(t, err, &tallymq.Error{Name: "UNAUTHENTICATED"})
	equal(t, errors.Is(err, tallymq.ErrOutcomeUnknown), false)
}

func TestAloneLightThatIsCutLosesAndRepeatsNothing(t *testing.T) {
	u := newLightUser(t)
	var sent []string
	closed := make(chan uint32, 1)
	go func() {
		reply, _ := u.admin.CloseConnections(u.ctx, &pb.CloseConnectionsRequest{User: u.name, Protocol: "light"})
		closed <- reply.GetCount()
	}()
	for isLast := false; !isLast; {
		isLast = len(closed) > 0
		sent = append(sent, fmt.Sprint(len(sent)))
		u.publish(u.client, "k", sent[len(sent)-1])
	}
	equal(t, <-closed, 1)
	equal(t, u.delivered(u.client), sent)
}
