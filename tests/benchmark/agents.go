// Many idle agents, for fleet.py.
//
//	agents PREFIX COUNT ADDRESS [ADDRESS...]
//
// Each agent opens a TLS tunnel for an endpoint of its own within one second, and answers pings. It begins with the
// first address, and chooses among the others once it has lost a tunnel. Whenever all agents have connected, the
// program prints one line of JSON. It exits if that takes more than two minutes.
package main

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"net/http"
	"os"
	"strconv"
	"sync/atomic"
	"time"
)

const timeout = 10 * time.Second

const request = "GET /piko/v1/upstream/%s HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n" +
	"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n"

var connected, failed atomic.Int64

// tunnel keeps one tunnel open for as long as it lasts, and returns whether it was accepted.
func tunnel(address, endpoint string) bool {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: timeout}, "tcp", address, &tls.Config{InsecureSkipVerify: true})
	if err != nil {
		return false
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(timeout))
	fmt.Fprintf(conn, request, endpoint)
	in := bufio.NewReaderSize(conn, 512)
	if response, err := http.ReadResponse(in, nil); err != nil || response.StatusCode != 101 {
		return false
	}
	conn.SetDeadline(time.Time{})
	connected.Add(1)
	defer connected.Add(-1)
	answerPings(in, conn)
	return true
}

// answerPings answers the pings of WebSocket and of yamux, which is all that a node sends to an idle agent.
func answerPings(in io.Reader, out io.Writer) {
	for head := make([]byte, 2); ; {
		if _, err := io.ReadFull(in, head); err != nil || head[1] > 125 {
			return
		}
		data := make([]byte, head[1])
		if _, err := io.ReadFull(in, data); err != nil {
			return
		}
		if head[0]&15 == 9 {
			out.Write(append([]byte{0x8a, 0x80 | head[1], 0, 0, 0, 0}, data...))
			continue
		}
		for ; len(data) >= 12; data = data[12:] {
			if data[1] == 2 && binary.BigEndian.Uint16(data[2:]) == 1 {
				binary.BigEndian.PutUint16(data[2:], 2)
				out.Write(append([]byte{0x82, 0x80 | 12, 0, 0, 0, 0}, data[:12]...))
			}
		}
	}
}

func agent(endpoint string, addresses []string) {
	address := addresses[0]
	for wait := time.Second; ; {
		time.Sleep(time.Duration(rand.Int63n(int64(wait))))
		if !tunnel(address, endpoint) {
			failed.Add(1)
			if wait < 8*time.Second {
				wait *= 2
			}
			continue
		}
		wait = time.Second
		if len(addresses) > 1 {
			address = addresses[1+rand.Intn(len(addresses)-1)]
		}
	}
}

func main() {
	count, _ := strconv.ParseInt(os.Args[2], 10, 64)
	for number := int64(0); number < count; number++ {
		go agent(fmt.Sprintf("%s-%d", os.Args[1], number), os.Args[3:])
	}
	for {
		start := time.Now()
		for ; connected.Load() < count; time.Sleep(20 * time.Millisecond) {
			if time.Since(start) > 2*time.Minute {
				log.Fatalf("only %d of %d agents are connected", connected.Load(), count)
			}
		}
		fmt.Printf("{\"seconds\": %.2f, \"failed\": %d}\n", time.Since(start).Seconds(), failed.Swap(0))
		for connected.Load() == count {
			time.Sleep(20 * time.Millisecond)
		}
	}
}
