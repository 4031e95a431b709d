// Submits a message by Nodemailer to each of two ports, STARTTLS and implicit
// TLS: submit.js HOST:PORT HOST:PORT CA-FILE USER PASSWORD RECIPIENT.
const fs = require('fs');
const assert = require('assert');
const nodemailer = require('/usr/share/nodejs/nodemailer');

const [starttls, implicit, ca, user, pass, to] = process.argv.slice(2);

const transport = (address, secure, method, password) => {
  const [host, port] = address.split(':');
  return nodemailer.createTransport({
    host, port, secure, requireTLS: !secure, name: 'client.example.org', authMethod: method, auth: { user, pass: password },
    tls: { ca: fs.readFileSync(ca), servername: 'localhost' }, connectionTimeout: 30000,
  });
};

const message = {
  from: user, to, subject: 'Grüße von Node', text: 'from node\n.\n..dots\n' + 'ü'.repeat(900) + '\n',
  attachments: [{ filename: 'all.bin', content: Buffer.from(Array.from({ length: 100000 }, (_, i) => i % 256)) }],
  dsn: { id: 'node', return: 'headers', notify: ['failure', 'delay'], recipient: to },
};

(async () => {
  for (const t of [transport(starttls, false, 'PLAIN', pass), transport(implicit, true, 'LOGIN', pass)]) {
    assert(await t.verify());
    const sent = await t.sendMail(message);
    assert.match(sent.response, /^250 2\.0\.0 Ok: queued as /);
    assert.deepStrictEqual(sent.rejected, []);
  }
  await assert.rejects(transport(starttls, false, 'PLAIN', 'guess').sendMail(message), { code: 'EAUTH', responseCode: 535 });
})().catch((err) => {
  console.error(err);
  process.exit(1);
});
