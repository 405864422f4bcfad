// Adds this browser's key to the form for signing in, and takes the token from a link. See pico.node.admin.sessions.
const form = document.querySelector("form");
const random = () => crypto.getRandomValues(new BigUint64Array(2)).join("-");

localStorage.setItem("pico-key", localStorage.getItem("pico-key") ?? random());
form.elements.key.value = localStorage.getItem("pico-key");

const token = new URLSearchParams(location.hash.slice(1)).get("token");
if (token) {
  history.replaceState(null, "", location.pathname);
  form.elements.token.value = token;
  form.submit();
}
