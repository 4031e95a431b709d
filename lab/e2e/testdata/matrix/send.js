// Sends the messages of the matrix by Nodemailer: send.js HOST:PORT DIRECTORY RECIPIENT...
const fs = require('fs');
const path = require('path');
const nodemailer = require('/usr/share/nodejs/nodemailer');

const [address, directory, ...to] = process.argv.slice(2);
const [host, port] = address.split(':');
const transport = nodemailer.createTransport({ host, port, pool: true, name: 'client.example.org', ignoreTLS: true });

(async () => {
  for (const file of fs.readdirSync(directory).filter((name) => name.endsWith('.eml')).sort()) {
    const raw = fs.readFileSync(path.join(directory, file));
    const sent = await transport.sendMail({ envelope: { from: 'ann@sender.example', to }, raw });
    if (sent.rejected.length) throw new Error(`${file}: ${sent.response}`);
  }
  transport.close();
})().catch((err) => {
  console.error(err);
  process.exit(1);
});
