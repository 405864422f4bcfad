// Many idle agents, for fleet.py.
//
//	agents PREFIX COUNT ADDRESS [ADDRESS...]
//
// Each agent opens a TLS tunnel for an endpoint of its own within one second, and answers pings. It begins with the
// first address, and chooses among the others once it has lost a tunnel; @FILE stands for the address in a file.
// Whenever all agents have connected, the program prints one line of JSON. It exits if that takes over five minutes.
//
// If PING is set to a duration, the agents also send pings after that much silence, as Pico's own agents do. If TOKENS
// names a file, each of its lines has the endpoint and the token of one agent.
//
// If SERVICES is a number, each agent has that many endpoints, whose names end with -0, -1 and so on. They share one
// connection if SHARED is set, and otherwise each has its own.
//
// If DATABASE and SECRET are set to the parts of an invitation, the agents first join the fleet, print a line, and wait
// for a line of input. Each of them then gets a new token before it opens its tunnel.
package main

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const timeout = 10 * time.Second

const request = "GET /piko/v1/upstream/%s HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n" +
	"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n%s\r\n"

var connected, failed atomic.Int64

var settings = &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}}

var pingAfter, _ = time.ParseDuration(os.Getenv("PING"))

// The types of yamux frames, and their flags.
const (
	dataFrame, windowFrame, pingFrame = 0, 1, 2
	syn, ack                          = 1, 2
)

// dial connects from one of many addresses. Once half of an address's ports are in use for one destination, which is
// about 14,000, Linux searches all of those ports for each further connection.
func dial(address string) (*tls.Conn, error) {
	source := &net.TCPAddr{IP: net.IPv4(127, 1, byte(rand.Intn(256)), byte(1+rand.Intn(254)))}
	return tls.DialWithDialer(&net.Dialer{Timeout: timeout, LocalAddr: source, KeepAlive: -1}, "tcp", address, settings)
}

// grant holds the fields of the responses from the fleet's routes.
type grant struct{ Challenge, Name, Token string }

// prove signs a challenge, and sends the proof to a route of the fleet. The token of the result is empty after a failure.
func prove(address, route, secret string, key ed25519.PrivateKey) (result grant) {
	conn, err := dial(address)
	if err != nil {
		return
	}
	defer conn.Close()
	in := bufio.NewReaderSize(conn, 512)
	post := func(route string, value any) bool {
		conn.SetDeadline(time.Now().Add(timeout))
		body, _ := json.Marshal(value)
		request, _ := http.NewRequest("POST", "https://localhost/pico/v1/fleet/"+route, bytes.NewReader(body))
		request.Header.Set("Content-Type", "application/json")
		request.Write(conn)
		response, err := http.ReadResponse(in, request)
		if err != nil {
			return false
		}
		body, _ = io.ReadAll(response.Body)
		return response.StatusCode == 200 && json.Unmarshal(body, &result) == nil
	}
	if post("challenge", struct{}{}) {
		database, encode := os.Getenv("DATABASE"), base64.RawURLEncoding.EncodeToString
		signature := ed25519.Sign(key, []byte("pico fleet 1\n"+database+"\n"+result.Challenge))
		post(route, map[string]string{"database": database, "key": encode(key.Public().(ed25519.PublicKey)),
			"challenge": result.Challenge, "signature": encode(signature), "secret": secret})
	}
	return
}

// join lets one agent join the fleet for each element of keys, a hundred at a time.
func join(address string, keys []ed25519.PrivateKey) {
	var joining sync.WaitGroup
	for first := 0; first < 100; first++ {
		joining.Add(1)
		go func(number int) {
			defer joining.Done()
			for ; number < len(keys); number += 100 {
				_, keys[number], _ = ed25519.GenerateKey(nil)
				if prove(address, "join", os.Getenv("SECRET"), keys[number]).Token == "" {
					log.Fatal("an agent could not join")
				}
			}
		}(first)
	}
	joining.Wait()
}

// tunnel keeps one connection open for as long as it lasts, and returns whether it was accepted. Several endpoints
// share the connection.
func tunnel(address string, endpoints []string, lines string) bool {
	conn, err := dial(address)
	if err != nil {
		return false
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(timeout))
	if len(endpoints) > 1 {
		fmt.Fprintf(conn, request, "", lines+"x-pico-capabilities: shared\r\n")
	} else if pingAfter > 0 {
		fmt.Fprintf(conn, request, endpoints[0], lines+"x-pico-capabilities: go-away\r\n")
	} else {
		fmt.Fprintf(conn, request, endpoints[0], lines)
	}
	in := bufio.NewReaderSize(conn, 512)
	if response, err := http.ReadResponse(in, nil); err != nil || response.StatusCode != 101 {
		return false
	}
	conn.SetDeadline(time.Time{})
	var tunnels int64
	accepted := func() {
		tunnels++
		connected.Add(1)
	}
	if len(endpoints) == 1 {
		accepted()
	} else {
		register(conn, endpoints, lines)
	}
	stayIdle(&messages{in: in, out: conn}, conn, accepted)
	connected.Add(-tunnels)
	return true
}

// register requests a tunnel for each endpoint, in a stream of its own.
func register(out net.Conn, endpoints []string, lines string) {
	var frames []byte
	for number, endpoint := range endpoints {
		stream, text := uint32(2*number+1), fmt.Sprintf(request, endpoint, lines)
		frames = append(frames, frame(windowFrame, syn, stream, 0)...)
		frames = append(frames, frame(dataFrame, 0, stream, uint32(len(text)))...)
		frames = append(frames, text...)
	}
	send(out, 2, frames)
}

// frame returns the header of a yamux frame.
func frame(kind, flags byte, stream, length uint32) []byte {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32([]byte{0, kind, 0, flags}, stream), length)
}

// send writes a WebSocket frame of up to 64 KiB, whose mask is zero.
func send(out net.Conn, opcode byte, data []byte) {
	head := []byte{0x80 | opcode, 0x80 | byte(len(data))}
	if len(data) > 125 {
		head = binary.BigEndian.AppendUint16([]byte{0x80 | opcode, 0x80 | 126}, uint16(len(data)))
	}
	out.Write(append(append(head, 0, 0, 0, 0), data...))
}

// messages reads the content of WebSocket messages, and answers the WebSocket's pings.
type messages struct {
	in     io.Reader
	out    net.Conn
	unread []byte
}

func (m *messages) Read(into []byte) (int, error) {
	for len(m.unread) == 0 {
		head := make([]byte, 4)
		if _, err := io.ReadFull(m.in, head[:2]); err != nil {
			return 0, err
		}
		size := int(head[1])
		if size == 126 {
			io.ReadFull(m.in, head[2:])
			size = int(binary.BigEndian.Uint16(head[2:]))
		}
		data := make([]byte, size)
		if _, err := io.ReadFull(m.in, data); err != nil {
			return 0, err
		}
		if head[0]&15 == 9 {
			send(m.out, 10, data)
		} else {
			m.unread = data
		}
	}
	count := copy(into, m.unread)
	m.unread = m.unread[count:]
	return count, nil
}

// stayIdle answers the pings of yamux until the connection ends, and reports each registration that the node accepts.
func stayIdle(in io.Reader, out net.Conn, accepted func()) {
	var silence *time.Timer
	if pingAfter > 0 {
		silence = time.AfterFunc(pingAfter, func() { send(out, 2, frame(pingFrame, syn, 0, 1)) })
		defer silence.Stop()
	}
	for head := make([]byte, 12); ; {
		if _, err := io.ReadFull(in, head); err != nil {
			return
		}
		if silence != nil {
			silence.Reset(pingAfter)
		}
		length := binary.BigEndian.Uint32(head[8:])
		if head[1] == pingFrame && head[3] == syn {
			send(out, 2, frame(pingFrame, ack, 0, length))
		}
		if head[1] == dataFrame {
			data := make([]byte, length)
			io.ReadFull(in, data)
			if bytes.HasPrefix(data, []byte("HTTP/1.1 101")) {
				accepted()
			}
		}
	}
}

func agent(endpoints []string, lines string, key ed25519.PrivateKey, addresses []string) {
	address, hasLost := addresses[0], false
	for wait := time.Second; ; {
		time.Sleep(time.Duration(rand.Int63n(int64(wait))))
		if key != nil {
			if granted := prove(address, "token", "", key); granted.Token != "" {
				key, endpoints, lines = nil, []string{granted.Name}, "Authorization: Bearer "+granted.Token+"\r\n"
			}
		}
		if key != nil || !tunnel(address, endpoints, lines) {
			failed.Add(1)
			wait = min(2*wait, 15*time.Second)
		} else {
			wait, hasLost = time.Second, true
		}
		if hasLost && len(addresses) > 1 {
			address = addresses[1+rand.Intn(len(addresses)-1)]
			if path, isFile := strings.CutPrefix(address, "@"); isFile {
				content, _ := os.ReadFile(path)
				address = string(content)
			}
		}
	}
}

func main() {
	count, _ := strconv.ParseInt(os.Args[2], 10, 64)
	keys := make([]ed25519.PrivateKey, count)
	if os.Getenv("SECRET") != "" {
		join(os.Args[3], keys)
		fmt.Println("{}")
		fmt.Scanln()
	}
	tokens, _ := os.ReadFile(os.Getenv("TOKENS"))
	words := strings.Fields(string(tokens))
	services, _ := strconv.Atoi(os.Getenv("SERVICES"))
	count *= int64(max(services, 1))
	for number, key := range keys {
		endpoint, lines := fmt.Sprintf("%s-%d", os.Args[1], number), ""
		if len(words) > 0 {
			endpoint, lines = words[2*number], "Authorization: Bearer "+words[2*number+1]+"\r\n"
		}
		var endpoints []string
		for service := 0; service < services; service++ {
			endpoints = append(endpoints, fmt.Sprintf("%s-%d", endpoint, service))
		}
		if services == 0 {
			endpoints = []string{endpoint}
		}
		if os.Getenv("SHARED") != "" {
			go agent(endpoints, lines, key, os.Args[3:])
			continue
		}
		for _, each := range endpoints {
			go agent([]string{each}, lines, key, os.Args[3:])
		}
	}
	for {
		start := time.Now()
		for ; connected.Load() < count; time.Sleep(20 * time.Millisecond) {
			if time.Since(start) > 5*time.Minute {
				log.Fatalf("only %d of %d agents are connected", connected.Load(), count)
			}
		}
		fmt.Printf("{\"seconds\": %.2f, \"failed\": %d}\n", time.Since(start).Seconds(), failed.Swap(0))
		for connected.Load() == count {
			time.Sleep(20 * time.Millisecond)
		}
	}
}
