default:
  connect:
    url: 127.0.0.1:8001
    token: eyJhbGciOiJFUzI1NiIsInR5cCI6IkpXVCJ9.eyJzdWIiOiJhZ2VudCIsImp0aSI6ImZkMTNjY2FhMzliMzU0NGQiLCJpYXQiOjE3OTgyODE2MTEsInBpY28iOnsiZW5kcG9pbnRzIjpbIioiXX19.F6pIbdI4C_vuZ1Bjx-h6cLn52fwd9OXKCjslWgm2ahdHa8-xrdhk8UrI-xB7L6K8sxN-SiSegHi52c8wJd0yAg
