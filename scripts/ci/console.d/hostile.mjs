// Forty strings that try to inject markup or code, and a tour of all pages that display stored text.
import { connect } from "node:net";
import { foreign, show } from "./browser.mjs";

export const HOSTILE = [
  "<script>alert(1)</script>",
  "<img src=x onerror=alert(1)>",
  "<img/src=x/onerror=alert(1)>",
  "<svg/onload=alert(1)>",
  "<svg><script>alert(1)</script></svg>",
  "<iframe srcdoc='<script>alert(1)</script>'></iframe>",
  "<iframe src=javascript:alert(1)>",
  "<body onload=alert(1)>",
  "<b>bold</b>",
  "</td></tr></table><h1>gone</h1>",
  "</textarea><script>alert(1)</script>",
  "</title><script>alert(1)</script>",
  "</script><script>alert(1)</script>",
  "<!--",
  "]]><x>",
  "<a href=javascript:alert(1)>press</a>",
  "javascript:alert(1)",
  "data:text/html,<script>alert(1)</script>",
  "\" onmouseover=\"alert(1)",
  "' autofocus onfocus='alert(1)",
  "`\u0024{alert(1)}`",
  "\u0024{alert(1)}",
  "{{constructor.constructor('alert(1)')()}}",
  "&lt;script&gt;alert(1)&lt;/script&gt;",
  "&#60;img src=x onerror=alert(1)&#62;",
  "<style>*{display:none}</style>",
  "<link rel=stylesheet href=/x.css>",
  "<base href=/elsewhere/>",
  "<meta http-equiv=refresh content=0>",
  "<form action=/v1/backup method=post><button>press",
  "<math><mtext><img src=x onerror=alert(1)></math>",
  "__proto__",
  "constructor",
  "{\"__proto__\":{\"isAdmin\":true},\"props\":{\"dangerouslySetInnerHTML\":{\"__html\":\"<img src=x onerror=alert(1)>\"}}}",
  "{\"type\":\"img\",\"props\":{\"src\":\"x\",\"onerror\":\"alert(1)\"},\"constructor\":null}",
  "\u202egnp.exe",
  "a\r\nSet-Cookie: b=c\r\n\r\n<script>alert(1)</script>",
  "a\u0000b\u001b[31mred\u0007",
  "..",
  "../../v1/backup?a=b#c%00%2e%2e/",
];

/** Sends a RESP command whose arguments may contain any characters. */
const write = (socket, ...words) => socket.write(`*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`);

/** Stores the strings as keys and values, and uses them as client and user names as far as the server allows.
 * Returns a function that cleans up.
 */
export async function spread(node, namespace) {
  const sockets = await Promise.all(
    HOSTILE.map(
      (text) =>
        new Promise((done, fail) => {
          const socket = connect(node.resp, "127.0.0.1").on("error", fail);
          let replies = 0;
          socket.on("data", (data) => {
            replies += data.toString().split("\r\n").length - 1;
            if (replies >= 4) done(socket);
          });
          write(socket, "SELECT", namespace);
          write(socket, "SET", text, text);
          write(socket, "CLIENT", "SETNAME", text.replace(/[^!-~]/g, "/"));
          write(socket, "HSET", "hostile hash", text, text);
        }),
    ),
  );
  // A short password causes a log entry that contains the user's name.
  const names = HOSTILE.map((text) => text.replace(/[\s\0]/g, ""));
  for (const name of names) write(sockets[0], "ACL", "SETUSER", name, "on", ">a");
  return () => {
    write(sockets[0], "ACL", "DELUSER", ...names);
    for (const socket of sockets) socket.end();
  };
}

/** Visits the pages, opens each of `keys`, and returns every sign of an injection. */
export async function walk(page, node, namespace, keys = HOSTILE) {
  const found = [];
  const look = async (address, content) => {
    await show(page, `${node.console}#${address}`, content);
    found.push(...(await foreign(page)));
  };
  const encode = (text) => encodeURIComponent(text);
  await look(`keys?ns=${namespace}&delimiter=%20`, ".table tbody tr:nth-child(2)");
  for (const key of keys) await look(`keys?ns=${namespace}&delimiter=%20&prefix=${encode(key)}&key=${encode(key)}`, ".key .value");
  await look(`keys?ns=${namespace}&key=${encode("hostile hash")}`, ".key .elements td");
  await look(`nodes?node=${node.name}`, 'td[data-title="Message"]');
  await look("activity?view=clients", ".table td");
  await look("activity?view=hot", ".table td");
  await look("activity?view=slow", ".table td");
  await look(`prompt?ns=${namespace}`, "input[name=line]");
  await page.fill("input[name=line]", "KEYS *");
  await page.keyboard.press("Enter");
  await page.waitForSelector(".reply li");
  return [...found, ...(await foreign(page)), ...page.findings];
}
