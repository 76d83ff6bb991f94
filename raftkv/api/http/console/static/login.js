// The login form, and the user's name in the header.

import { login, logout, userName, Unreachable } from "./api.js";
import { h, show } from "./dom.js";
import { drawOutage, otherMembers } from "./outage.js";

export function loginForm(why, onLoggedIn) {
  const [name, password] = [
    h("input", { autocomplete: "username", required: true, autocapitalize: "off" }),
    h("input", { type: "password", autocomplete: "current-password", required: true }),
  ];
  const message = h("div", { role: "alert" });
  const submit = async (event) => {
    event.preventDefault();
    show(message, h("p", { class: "quiet" }, "Logging in …"));
    try {
      await login(name.value, password.value);
      onLoggedIn();
    } catch (failure) {
      const isOut = failure instanceof Unreachable;
      if (isOut) drawOutage(true);
      show(message, !isOut && failure.isUnavailable
        ? [h("p", null, "This member cannot log you in now, because that needs a quorum. It may be cut off from the others."), otherMembers()]
        : h("p", null, failure.message));
    }
  };
  return h("form", { class: "card login", onsubmit: submit },
    h("h1", null, why), h("label", null, "User", name), h("label", null, "Password", password), h("button", null, "Log in"), message);
}

export function drawUser() {
  const leave = () => {
    logout();
    location.reload(); // drops all that the page has read as this user
  };
  show(document.getElementById("user"), userName() && [
    h("span", { title: "You are logged in as this user" }, userName()), " ",
    h("button", { type: "button", class: "link", onclick: leave }, "Log out"),
  ]);
}
