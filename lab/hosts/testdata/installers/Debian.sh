# The packages as they come: users are those of the system, and Postfix stores their mail in /var/mail.
userdel --remove vmail 2>/dev/null
postconf -e 'mydestination = example.org, localhost, $myhostname'
for name in anna bert; do
	useradd --create-home $name
	echo $name:secret | chpasswd
done
