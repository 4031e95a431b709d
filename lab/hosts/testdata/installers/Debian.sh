# Stock Debian packages, with system users. Postfix delivers to /var/mail.
userdel --remove vmail 2>/dev/null
postconf -e 'mydestination = example.org, localhost, $myhostname'
for name in anna bert; do
	useradd --create-home $name
	echo $name:secret | chpasswd
done
